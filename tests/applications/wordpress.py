"""WordPress: MariaDB, uploads, and a maintenance mode that fails its health check."""

import xmlrpc.client
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from xml.parsers.expat import ExpatError

from tests.applications.application import Application, RequestFailed, make_content
from tests.applications.visitor import WAIT_S
from tests.support.waiting import wait_until

_USER, _PASSWORD = "owner", "correct-horse-battery"


class WordPress(Application):
    name, images, port = "wordpress", ("wordpress:latest", "mariadb:10"), 80

    def set_up(self) -> None:
        self.run_installer()
        self._log_in()
        self._update_slowly()

    def run_installer(self) -> None:
        form = {"weblog_title": "Blog", "user_name": _USER, "admin_email": "owner@example.com", "blog_public": "0"}
        form |= {"admin_password": _PASSWORD, "admin_password2": _PASSWORD}
        assert "Success!" in self.visitor.post("/wp-admin/install.php?step=2", data=form, timeout=WAIT_S).text
        self.wait_until_served()

    def run_journey(self) -> None:
        self._log_in()
        key = self.write()
        self._call("wp.newPost", {"post_title": f"About {key}", "post_status": "publish"})
        assert f"About {key}" in self.visitor.get("/").raise_for_status().text

    def store(self, key: str) -> None:
        self._call("wp.uploadFile", {"name": f"{key}.txt", "type": "text/plain", "bits": make_content(key)})

    def read_keys(self) -> list[str]:
        keys = []
        for upload in self._call("wp.getMediaLibrary"):
            key = upload["title"].removesuffix(".txt")
            assert self.visitor.get(upload["link"]).raise_for_status().content == make_content(key)
            keys.append(key)
        return keys

    def list_lost(self, keys: Sequence[str]) -> list[str]:
        links = {each["title"].removesuffix(".txt"): each["link"] for each in self._call("wp.getMediaLibrary")}
        return [key for key in keys if key not in links or self.visitor.get(links[key]).content != make_content(key)]

    def _log_in(self) -> None:
        self.visitor.cookies.clear()
        page = self.visitor.post("/wp-login.php", data={"log": _USER, "pwd": _PASSWORD}, follow_redirects=True)
        assert "<title>Dashboard" in page.raise_for_status().text

    def _update_slowly(self) -> None:
        """Stay in maintenance mode for much longer than the 20 s after which the container is unhealthy."""
        with ThreadPoolExecutor(1) as pool:
            update = pool.submit(self.visitor.post, "/slow-update.php", data={"seconds": "55"}, timeout=WAIT_S)
            wait_until(lambda: "scheduled maintenance" in self.visitor.get("/").text, 55, "maintenance", poll_s=1)
            assert update.result().raise_for_status().text == "updated"
        self.wait_until_served()

    def _call(self, method: str, *arguments: Any) -> Any:
        request = xmlrpc.client.dumps((1, _USER, _PASSWORD, *arguments), method)
        response = self.visitor.post("/xmlrpc.php", content=request).raise_for_status()
        try:
            return xmlrpc.client.loads(response.text)[0][0]
        except (xmlrpc.client.Fault, ExpatError) as fault:
            # WordPress responds with 200 and no XML if it loses its database during the call.
            raise RequestFailed(str(fault)) from fault
