"""Tests ConfigMap and Secret volumes against https://kubernetes.io/docs/concepts/storage/volumes/."""

import pytest

MAP = {"configMap": {"name": "site"}}
NESTED = {"configMap": {"name": "site", "items": [{"key": "a", "path": "sub/a", "mode": 0o755}]}}
KEY = {"secret": {"secretName": "key", "defaultMode": 0o400}}


@pytest.mark.parametrize(
    ("volume", "mount", "context", "hides", "files"),
    [
        (MAP, {}, {}, True, [("/m/a", "0644", None)]),
        (MAP, {"subPath": "a"}, {}, False, [("/m", "0644", None)]),
        (NESTED, {}, {}, True, [("/m/sub/a", "0755", None)]),
        (NESTED, {"subPath": "sub"}, {}, True, [("/m/a", "0755", None)]),
        (KEY, {}, {}, True, [("/m/id", "0400", None)]),
        (KEY, {}, {"runAsUser": 5, "fsGroup": 7}, True, [("/m/id", "0440", 7)]),
        ({"projected": {"defaultMode": 0o440, "sources": [MAP]}}, {}, {}, True, [("/m/a", "0440", None)]),
        ({"configMap": {"name": "none", "optional": True}}, {}, {}, True, []),
    ],
)
async def test_manifest_volumes_are_mounted_with_the_expected_files_and_modes(
    admin, volume, mount, context, hides, files
):
    container = {"name": "web", "image": "nginx", "volumeMounts": [{"name": "v", "mountPath": "/m", **mount}]}
    pod = {"volumes": [{"name": "v", **volume}], "containers": [container], "securityContext": context}
    objects = [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "site"}, "data": {"a": "x"}},
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"id": "x"}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": pod},
    ]
    status, answer = await admin.send("POST", "/manifests", {"objects": objects})
    assert status == 200, answer
    app = await admin.get("/apps/web")
    assert app.get("data_directories", []) == [{"mount_path": "/m"}] * hides
    mounted = (*app.get("configs", ()), *app.get("secrets", ()))
    assert [(each["target"], each["mode"], each.get("gid")) for each in mounted] == files
