"""What the histories add to the guestbook."""
