"""Tests uploaded certificates: encrypted storage, serving by every node, replacement and selection for domains."""

import json
from typing import Any

import httpx2
import trio

from consensus import commands as c
from consensus.encoding.timestamp import format_utc
from consensus.model.certificate import CertificateOrder
from consensus.queries.network.certificates import CertificateIndex
from consensus.replica.acme_challenges import AcmeChallengeResponder
from hivemind.certificates.challenge_responder import ChallengeResponder
from hivemind.certificates.decrypted_cache import DecryptedCertificateCache
from tests.api.conftest import NOW_S, World
from tests.hivemind.certificates.making import KeyedCertificate, make_certificate

PATH = "/certificates"


def make_own_certificate(*domains: str, days: int = 60) -> KeyedCertificate:
    return make_certificate("own", None, *domains, now_s=NOW_S, days=days)


def make_upload_body(certificate: KeyedCertificate, **more: str) -> dict[str, str]:
    return {"certificate": certificate.pem, "key": certificate.key_pem(), **more}


async def test_a_certificate_is_uploaded_replaced_and_deleted(world: World, admin: Any) -> None:
    first, second = (
        make_own_certificate("shop.example.com"),
        make_own_certificate("shop.example.com", "www.example.com"),
    )
    served = DecryptedCertificateCache(world.fsm, world.data_keys)
    assert await served.current() == {}
    assert (await admin.send("POST", PATH, make_upload_body(first, name="shop")))[0] == 201
    with trio.fail_after(5):
        await served.wait_for_change()
    bundle = (await served.current())["shop"]
    assert (bundle.chain, bundle.key) == (first.pem, first.key_pem())
    assert "PRIVATE" not in repr(bundle)

    status, error = await admin.send("POST", PATH, make_upload_body(second, name="shop"))
    assert (status, "PUT /certificates/shop replaces it" in error["message"]) == (409, True)
    status, error = await admin.send("PUT", f"{PATH}/shop", {**make_upload_body(second), "key": first.key_pem()})
    assert (status, error["message"][:34]) == (400, "key: it does not match the certifi")
    assert (await admin.send("PUT", f"{PATH}/shop", make_upload_body(second)))[0] == 200
    assert (await served.current())["shop"].key == second.key_pem()
    (item,) = (await admin.get(PATH))["certificates"]
    assert (item["status"], item["domains"]) == ("valid", ["shop.example.com", "www.example.com"])
    assert "self-signed" in item["reason"]

    # The key is nowhere in the clear.
    secret = second.key_pem().splitlines()[1]
    assert secret.encode() not in world.fsm.freeze()()
    shown = json.dumps([await admin.get(each) for each in (PATH, f"{PATH}/shop", "/events", "/audit")])
    assert "certificate_issued" in shown
    assert secret not in shown

    assert (await admin.send("DELETE", f"{PATH}/shop"))[0] == 200
    assert await served.current() == {}


async def test_the_best_matching_certificate_serves_a_domain(world: World, admin: Any) -> None:
    for name, domains, days in (
        ("old", ("*.example.com",), 30),
        ("new", ("*.example.com",), 60),
        ("exact", ("a.example.com",), 10),
        ("b.example.com", ("b.example.com",), 10),
        ("other/wild", ("*.example.com", "*.example.org"), 90),
    ):
        assert (await admin.send("POST", PATH, make_upload_body(make_own_certificate(*domains, days=days), name=name)))[
            0
        ] == 201
    choice = CertificateIndex(world.fsm.state.certificates)
    expected = {
        ("default", "shop.example.com", "auto"): "new",
        ("default", "a.example.com", "auto"): "exact",
        ("default", "b.example.com", "auto"): "b.example.com",
        ("default", "b.example.com", "old"): "old",
        ("default", "b.example.com", "off"): None,
        ("default", "deep.shop.example.com", "auto"): None,
        ("default", "shop.example.org", "auto"): None,
        ("other", "shop.example.org", "auto"): "other/wild",
        ("other", "shop.example.org", "new"): None,
    }
    assert {given: choice.find_route_certificate(*given) for given in expected} == expected


async def test_any_node_serves_acme_challenges_even_for_orders_replicated_late(world: World) -> None:
    client, path = world.app.test_client(), "/.well-known/acme-challenge/the-token"
    responder = ChallengeResponder(AcmeChallengeResponder(world.fsm), "127.0.0.1")

    async def order() -> None:
        await trio.sleep(0.1)
        order = CertificateOrder(url="", directory="", key=b"", data_key="", answers={"the-token": "the-token.print"})
        await world.propose(c.RequestCertificate("shop.dev", "default", "acme"))
        await world.propose(c.ReportOrder("shop.dev", order))

    async with trio.open_nursery() as nursery, httpx2.AsyncClient(base_url=responder.url) as loopback:
        nursery.start_soon(responder.run)
        nursery.start_soon(order)
        answer = await client.get(path)
        assert (answer.status_code, await answer.get_data()) == (200, b"the-token.print")
        assert (await loopback.get(path)).text == "the-token.print"
        await world.propose(c.ReportOrder("shop.dev"))
        for other in ("/.well-known/acme-challenge/", "/.well-known/acme-challenge/a.b"):
            assert (await client.get(other)).status_code == 404
            assert (await loopback.get(other)).status_code == 404
        assert (await client.post(path)).status_code == 405
        nursery.cancel_scope.cancel()
    responder.close()


async def test_certificates_of_the_cluster_are_renewed_on_demand_or_replaced(world: World, admin: Any) -> None:
    await world.propose(c.RequestCertificate("*.shop.dev", "shop", "acme"))
    await world.propose(c.ReportOrder("shop/*.shop.dev", failure="no record", retry_at_s=NOW_S + 60))
    path = f"{PATH}/%2A.shop.dev"
    item = await admin.get(path)
    assert (item["namespace"], item["status"], item["reason"]) == ("shop", "pending", "no record")
    assert item["renews_at"] == format_utc(NOW_S + 60)
    assert (await admin.send("POST", f"{path}/renew"))[0] == 202
    assert (await admin.get(path))["reason"] == "it is being obtained"
    assert (await admin.send("PUT", path, make_upload_body(make_own_certificate("*.shop.dev"))))[0] == 409
    assert (await admin.send("POST", PATH, make_upload_body(make_own_certificate("*.shop.dev"), name="other")))[
        0
    ] == 201
    status, error = await admin.send("POST", f"{PATH}/other/renew")
    assert (status, "PUT /certificates/other replaces it" in error["message"]) == (409, True)
