"""Tests of the dashboard in Chromium. As a package, this folder ends its shared cluster after its last test."""
