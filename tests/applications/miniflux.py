"""Miniflux: a generated login, and all data in PostgreSQL."""

import re

from tests.applications.application import Application


class Miniflux(Application):
    name, images, port = "miniflux", ("miniflux:latest", "postgres:18"), 8080

    def set_up(self) -> None:
        self.visitor.auth = (self.login["ADMIN_USERNAME"], self.login["ADMIN_PASSWORD"])
        assert self.visitor.get("/v1/me").raise_for_status().json()["is_admin"]

    def run_journey(self) -> None:
        user, password = self.login["ADMIN_USERNAME"], self.login["ADMIN_PASSWORD"]
        self.visitor.cookies.clear()
        token = re.findall(r'name="csrf" value="([^"]+)"', self.visitor.get("/").raise_for_status().text)[0]
        assert self.visitor.post("/login", data={"csrf": token, "username": user, "password": password}).is_redirect
        assert self.write() in self.visitor.get("/categories").raise_for_status().text
        assert self.visitor.get("/v1/me", auth=(user, "wrong")).status_code == 401

    def store(self, key: str) -> None:
        self.visitor.post("/v1/categories", json={"title": key}).raise_for_status()

    def read_keys(self) -> list[str]:
        return [category["title"] for category in self.visitor.get("/v1/categories").raise_for_status().json()]
