"""Tests the validation of an app's ports."""

from typing import Any

import pytest

from consensus.model.app_spec import Port
from consensus.model.health_check import HealthCheck, HttpProbe, LifecycleAction, TcpProbe
from consensus.model.side_container import SideContainer
from runtime.tasks.port_names import resolve_port_names
from tests.consensus.making import spec

ALREADY = "80/tcp of service 'web' leads to port 8080"


@pytest.mark.parametrize(
    ("ports", "problem"),
    [
        ([{"service_port": 80}, {"service_port": 81}], None),
        ([{"service_port": 80}, {"service_port": 80, "container_port": 9090, "service": "admin"}], None),
        ([{"service_port": 80}, {"service_port": 80, "host_port": 8080}], None),
        ([{"service_port": 80}, {"service_port": 80, "container_port": 53, "protocol": "udp"}], None),
        ([{"service_port": 80}, {"service_port": 80, "container_port": 9090}], ("ports[1].service_port", ALREADY)),
        (
            [{"service_port": 80}, {"service_port": 80, "container_port": 9090, "service": "default/web"}],
            ("ports[1].service_port", ALREADY),
        ),
        ([{"host_port": 80, "host_address": "10.0.0.1"}, {"host_port": 80, "host_address": "::1"}], None),
        (
            [{"host_port": 80, "host_address": "::1"}, {"host_port": 80, "host_address": "0::1"}],
            ("ports[1].host_port", "80 is published twice"),
        ),
        (
            [{"host_port": 80, "host_address": "::1"}, {"host_port": 80, "host_address": "0.0.0.0"}],
            ("ports[1].host_port", "80 is published twice"),
        ),
        ([{"name": "dns"}, {"name": "dns", "protocol": "udp"}], None),
        ([{"name": "dns"}, {"name": "dns"}], ("ports[1].name", "another tcp port is called 'dns'")),
        ([{"host_address": "127.0.0.1"}], ("ports[0].host_port", "required with host_address")),
        (
            [{"host_port": 80, "host_address": "localhost"}],
            ("ports[0].host_address", "expected an IP address, got 'localhost'"),
        ),
        ([{"service_port": 80}, {"container_port": 80}], ("ports[1].container_port", ALREADY)),
    ],
)
def test_the_ports_of_an_app_are_validated(ports: list[dict[str, Any]], problem: tuple[str, str] | None) -> None:
    given = [Port(**{"container_port": 8080, **port}) for port in ports]
    assert list(spec(ports=given).problems()) == ([] if problem is None else [problem])


def test_health_checks_can_refer_to_ports_by_name() -> None:
    ports = [Port(53, protocol="udp", name="dns"), Port(8080, name="http")]
    by_name, by_number = HealthCheck(http=HttpProbe(port="http")), HealthCheck(http=HttpProbe(port=8080))
    proxy = SideContainer(name="proxy", image="i", readiness_check=by_name)
    given = spec(ports=ports, health_check=by_name, sidecars=[proxy], pre_stop=LifecycleAction(command="sync"))
    assert not list(given.problems())
    assert (resolve_port_names(given).health_check, resolve_port_names(given).sidecars[0].readiness_check) == (
        by_number,
        by_number,
    )
    assert resolve_port_names(given).pre_stop == given.pre_stop
    unknown = spec(ports=ports, startup_check=HealthCheck(tcp=TcpProbe(port="dns")))
    assert list(unknown.problems()) == [("startup_check.tcp.port", "expected a number or one of http, got 'dns'")]
