"""Compose files with labels for Traefik: known cases, and random ones."""

import msgspec

from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project

PORT = 8080
OFFICE = "127.0.1.0/24"
ANN, BOB = "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=", "bob:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
"""Both have the password `secret`."""
FLAGS = (
    "--providers.docker",
    "--entrypoints.web.address=:80",
    "--entrypoints.websecure.address=:443",
    "--entrypoints.inside.address=:81",
)
PORTS = (
    {"target": 80, "published": "80"},
    {"target": 443, "published": "443"},
    {"target": 81, "published": "81", "host_ip": "127.0.0.1"},
)
MIDDLEWARES = {
    "login.basicauth.users": ANN,
    "staff.basicauth.users": BOB,
    "nobody.basicauth.realm": "closed",
    "office.ipallowlist.sourcerange": OFFICE,
    "wide.ipallowlist.sourcerange": "127.0.0.0/16",
    "both.chain.middlewares": "wide,inner@docker",
    "inner.chain.middlewares": "login,zip",
    "zip.compress": "true",
    "strip.stripprefix.prefixes": "/a",
    "https.redirectscheme.scheme": "https",
    "upgrade.redirectregex.regex": "^http://(.*)",
    "upgrade.redirectregex.replacement": "https://${1}",
    "away.redirectregex.regex": ".*",
    "away.redirectregex.replacement": "https://away.test/",
    "hosts.headers.allowedhosts": "b.test",
    "confine.addprefix.prefix": "/public",
    "fixed.replacepath.path": "/public/index.html",
    "mask.replacepathregex.regex": "^/a/(.*)",
    "mask.replacepathregex.replacement": "/public/$1",
    "hide.redirectregex.regex": "^https?://[^/]+/a/.+",
    "hide.redirectregex.replacement": "https://away.test/",
    "admin.headers.customrequestheaders.X-User": "admin",
    "safe.headers.framedeny": "true",
    "safe.headers.accesscontrolalloworiginlist": "https://b.test",
    "slow.ratelimit.average": "100000",
    "slow.ratelimit.burst": "100000",
    "small.buffering.maxrequestbodybytes": "1000",
    "digest.digestauth.users": "ann:traefik:a2688e031edb4be6a3797f3882655c05",
}
A = "Host(`a.test`)"
TO_HTTPS = "--entrypoints.web.http.redirections.entrypoint.to=websecure"


def router(name, rule=A, **options):
    given = {"rule": rule, **options}
    return {f"traefik.http.routers.{name}.{key.replace('_', '.')}": value for key, value in given.items() if value}


def secure(name, rule=A, **options):
    return router(name, rule, **{"entrypoints": "websecure", "tls": "true", **options})


def path_prefix_rule(path):
    return f"{A} && PathPrefix(`{path}`)"


def compose(one, two=None, *, proxy=None, flags=(), ports=PORTS, image="traefik:v3"):
    """The services with the labels `one`, `two` and `proxy`. Without `image`, Traefik runs outside of the file."""
    shared = {f"traefik.http.middlewares.{name}": value for name, value in MIDDLEWARES.items()}
    own = {"traefik.enable": "true", **shared, **(proxy or {})}
    traefik = {"image": image, "command": [*FLAGS, *flags], "ports": list(ports)} if image else {"image": "web"}
    return {
        "proxy": {**traefik, "labels": own, "expose": [str(PORT)]},
        "one": {"image": "web", "labels": one, "expose": [str(PORT)]},
        "two": {"image": "web", "labels": two or {}, "expose": [str(PORT)]},
    }


def translate(services):
    return translate_project(msgspec.convert({"services": services}, ComposeProject), "s")


def define(name="m", **options):
    """The labels of a middleware. In the names of `options`, `_` is a dot and `__` a dash."""
    prefix = f"traefik.http.middlewares.{name}."
    return {prefix + key.replace("__", "-").replace("_", "."): text for key, text in options.items()}


REDIRECT = router("plain", entrypoints="web", middlewares="https")
REFUSED = None
CASES = {
    "a redirect to HTTPS beside a guard that has no counterpart": (
        compose(REDIRECT | secure("r", middlewares="sso@file"), image=None),
        [],
    ),
    "a redirect to HTTPS on all entry points": (
        compose(router("r", middlewares="https"), image=None),
        ["one https://a.test/"],
    ),
    "a redirect to HTTPS on all entry points beside another router": (
        compose(router("r", middlewares="https") | secure("s", path_prefix_rule("/a")), image=None),
        ["one https://a.test/a"],
    ),
    "a redirect to HTTPS beside a private router": (compose(REDIRECT | secure("r", entrypoints="inside")), []),
    "a redirect to HTTPS by a pattern": (compose(router("r", entrypoints="web", middlewares="upgrade")), []),
    "a redirect to HTTPS of more paths than HTTPS has": (
        compose(REDIRECT | secure("r", path_prefix_rule("/a"))),
        ["one https://a.test/a"],
    ),
    "an entry point that only redirects": (compose(router("r", entrypoints="web"), flags=[TO_HTTPS]), []),
    "an entry point that redirects with a low priority": (
        compose(router("r", entrypoints="web"), flags=[TO_HTTPS, TO_HTTPS.replace("to=websecure", "priority=1")]),
        ["one http://a.test/"],
    ),
    "an entry point with TLS": (
        compose(router("r", entrypoints="web"), flags=["--entrypoints.web.http.tls=true"]),
        ["one https://a.test/"],
    ),
    "an entry point that is published for UDP only": (
        compose(secure("r"), ports=[{"target": 443, "published": "443", "protocol": "udp"}]),
        [],
    ),
    "a Traefik with another image": (
        compose(secure("r"), flags=["--entrypoints.websecure.http.middlewares=office@docker"], image="shop/edge"),
        [f"one https://a.test/ {OFFICE}"],
    ),
    "plain HTTP with a guard of its own": (
        compose(secure("r") | router("plain", entrypoints="web", middlewares="office")),
        ["one https://a.test/"],
    ),
    "plain HTTP behind a redirect of all domains": (
        compose(
            secure("r") | router("plain", entrypoints="web"),
            proxy=router("all", "HostRegexp(`.+`)", entrypoints="web", middlewares="https", priority="99"),
        ),
        ["one https://a.test/"],
    ),
    "plain HTTP of which another service has a path": (
        compose(
            secure("r") | router("plain", entrypoints="web"),
            proxy=router("s", path_prefix_rule("/a/"), entrypoints="web"),
        ),
        ["one https://a.test/"],
    ),
    "a TCP router that takes plain HTTP": (
        compose(router("r", entrypoints="web"), {"traefik.tcp.routers.t.rule": "HostSNI(`*`)"}),
        REFUSED,
    ),
    "a guard in the labels of Traefik itself": (
        compose(secure("r"), proxy=secure("deny", path_prefix_rule("/a/"), service="noop@internal")),
        REFUSED,
    ),
    "a priority that hides a service": (
        compose(secure("r", priority="99"), secure("s", path_prefix_rule("/a"))),
        REFUSED,
    ),
    "a pattern that leads paths to another service": (
        compose(secure("r"), secure("s", f"{A} && PathRegexp(`^/a`)")),
        REFUSED,
    ),
    "a path that leads to the service of another container": (
        compose(secure("r") | secure("s", path_prefix_rule("/a/"), service="two-s")),
        REFUSED,
    ),
    "a pattern of domains for another service": (
        compose(secure("r"), secure("s", "HostRegexp(`^.+[.]b[.]test$`)")),
        ["one https://a.test/"],
    ),
    "a negative priority": (
        compose(secure("r", middlewares="login") | secure("s", path_prefix_rule("/a"), priority="-1")),
        REFUSED,
    ),
    "a guarded wildcard before a domain": (
        compose(secure("r", "Host(`*.a.test`)", middlewares="login", priority="99") | secure("s", "Host(`x.a.test`)")),
        REFUSED,
    ),
    "an open folder of a guarded domain": (
        compose(secure("r", middlewares="login") | secure("s", path_prefix_rule("/a/"))),
        ["one https://a.test/ login.users", "one https://a.test/a", "one https://a.test/a to https://a.test/a/"],
    ),
    "a negation on another domain": (
        compose(secure("r"), secure("s", "Host(`b.test`) && !PathPrefix(`/a`)", middlewares="login")),
        ["one https://a.test/"],
    ),
    "a router's name in two cases": (
        compose(secure("R") | {"traefik.http.routers.r.middlewares": "login"}),
        ["one https://a.test/ login.users"],
    ),
    "a router's name in two services": (compose(secure("r"), secure("r", "Host(`b.test`)", middlewares="login")), []),
    "a middleware's name in two services": (
        compose(secure("r", middlewares="office"), {"traefik.http.middlewares.office.ipallowlist.sourcerange": "::/0"}),
        [],
    ),
    "a pattern that hides a path": (
        compose(
            secure("r", middlewares="m")
            | {"traefik.http.middlewares.m.redirectregex.regex": "^.*/a.*"}
            | {"traefik.http.middlewares.m.redirectregex.replacement": "https://a.test/"}
        ),
        ["one https://a.test/"],
    ),
    "a header that clients must not forge": (
        compose(secure("r", middlewares="m") | {"traefik.http.middlewares.m.headers.customrequestheaders.x-user": "-"}),
        ["one https://a.test/"],
    ),
    "a header that only a hidden router sets": (
        compose(secure("r", priority="99") | secure("s", path_prefix_rule("/a/"), middlewares="admin")),
        REFUSED,
    ),
    "a header that only HTTPS sets": (
        compose(secure("r", middlewares="admin") | router("plain", entrypoints="web")),
        ["one https://a.test/"],
    ),
    "a rewrite that hides paths of the same service": (
        compose(secure("r") | secure("s", path_prefix_rule("/a"), middlewares="fixed")),
        REFUSED,
    ),
    "a rewrite for another service": (
        compose(secure("r"), secure("s", path_prefix_rule("/a"), middlewares="strip,confine")),
        ["one https://a.test/", "two https://a.test/a"],
    ),
    "a pattern that hides a path after a rewrite": (compose(secure("r", middlewares="confine,hide")), []),
    "a middleware of two kinds": (
        compose(secure("r", middlewares="m") | define(compress="true", headers_framedeny="true")),
        [],
    ),
    "a guard of the service": (
        compose(
            secure("r")
            | {"traefik.http.services.s.middlewares": "login"}
            | {"traefik.http.services.s.loadbalancer.server.port": str(PORT)}
        ),
        ["one https://a.test/ login.users"],
    ),
    "a prefix that confines clients to a folder": (
        compose(secure("r", middlewares="m") | {"traefik.http.middlewares.m.addprefix.prefix": "/public"}),
        ["one https://a.test/"],
    ),
    "a rewrite of a well-known path": (
        compose(
            secure("r", middlewares="m")
            | {"traefik.http.middlewares.m.replacepathregex.regex": "^/.well-known/ca(l|rd)dav"}
            | {"traefik.http.middlewares.m.replacepathregex.replacement": "/dav/"}
        ),
        ["one https://a.test/"],
    ),
    "a stripped prefix that another service has": (
        compose(secure("r", middlewares="strip"), secure("s", path_prefix_rule("/a/"), middlewares="login")),
        ["one https://a.test/", "two https://a.test/a login.users"],
    ),
    "a stripped prefix behind a login": (
        compose(secure("r", middlewares="login,strip")),
        ["one https://a.test/ login.users", "one https://a.test/a login.users"],
    ),
    "a login without users": (compose(secure("r", middlewares="nobody")), []),
    "a list of allowed hosts": (
        compose(secure("r", middlewares="hosts") | secure("s", "Host(`b.test`)", middlewares="hosts")),
        ["one https://b.test/"],
    ),
    "a misspelled label": (compose(secure("r") | {"traefik.http.router.r.middlewares": "login"}), []),
    "an empty switch": (compose(secure("r") | {"traefik.enable": ""}), []),
    "the service of another container": (
        compose(secure("r", service="s"), {"traefik.http.services.s.loadbalancer.server.port": str(PORT)}),
        [],
    ),
    "the default service by its name": (compose(secure("r", service="one-s")), ["one https://a.test/"]),
    "a router that chooses none of two services": (
        compose(secure("r") | {f"traefik.http.services.{name}.loadbalancer.server.port": str(PORT) for name in "st"}),
        [],
    ),
    "client certificates": (compose(secure("r", tls="", tls_options="mtls@file"), image=None), []),
    "client certificates for a path": (
        compose(secure("r") | secure("s", path_prefix_rule("/a/"), tls="", tls_options="mtls@file"), image=None),
        REFUSED,
    ),
    "client certificates at an entry point": (
        compose(secure("r"), flags=["--entrypoints.websecure.http.tls.options=mtls@file"]),
        REFUSED,
    ),
    "constraints": (compose(secure("r"), flags=["--providers.docker.constraints=Label(`a`,`b`)"]), REFUSED),
}
"""Name → the services, and their routes as `describe` writes them."""


def with_middleware(rule, **options):
    """The services with one router, and one middleware as in `define`."""
    return compose(secure("r", rule, middlewares="m") | define(**options))


def with_redirect(regex, replacement):
    return with_middleware(
        f"{A} || Host(`www.a.test`)", redirectregex_regex=regex, redirectregex_replacement=replacement
    )


EVERYDAY = {
    "www is dropped, with the scheme in a group": (
        with_redirect(r"^(https?)://www\.(.*)", "${1}://${2}"),
        {"a.test/x": "/x", "www.a.test/x?y=1": "https://a.test/x?y=1", "www.a.test/": "https://a.test/"},
    ),
    "www is dropped, with a choice of schemes": (
        with_redirect(r"^(http|https)://www\.(.+)", "${1}://${2}"),
        {"a.test/x": "/x", "www.a.test/x": "https://a.test/x"},
    ),
    "www is added": (
        with_redirect(r"^(http|https)://(?:www\.)?(.+)", "${1}://www.${2}"),
        {"a.test/x": "https://www.a.test/x", "www.a.test/x": "/x"},
    ),
    "the domain is in a group": (
        with_redirect(r"^https?://www\.([^/]+)(/.*)", "https://$1$2"),
        {"a.test/x": "/x", "www.a.test/x": "https://a.test/x"},
    ),
    "the root leads to a folder": (
        with_redirect("^https?://([^/]+)/?$", "https://${1}/admin/"),
        {"a.test/": "https://a.test/admin/", "a.test/admin/": "/admin/", "a.test/x": "/x"},
    ),
    "a folder gets its slash": (
        with_redirect("^(https?://[^/]+/app)$", "${1}/"),
        {"a.test/app": "https://a.test/app/", "a.test/app/": "/app/", "a.test/": "/"},
    ),
    "calendars are found": (
        with_redirect("https://(.*)/.well-known/(?:card|cal)dav", "https://${1}/remote.php/dav/"),
        {"a.test/.well-known/caldav": "https://a.test/remote.php/dav/", "a.test/.well-known/x": "/.well-known/x"},
    ),
    "a part of the rule's path is stripped": (
        with_middleware(path_prefix_rule("/api/v1"), stripprefix_prefixes="/api"),
        {"a.test/api/v1/x?y=1": "/v1/x?y=1", "a.test/api/v1": "/v1"},
    ),
    "prefixes of a whole domain are stripped": (
        with_middleware(A, stripprefix_prefixes="/api/v2,/api,/old/"),
        {"a.test/api/x": "/x", "a.test/api/v2/x": "/x", "a.test/old/x": "/x", "a.test/api": "/", "a.test/x": "/x"},
    ),
    "the first prefix is stripped": (
        with_middleware(A, stripprefix_prefixes="/api,/api/v2"),
        {"a.test/api/v2/x": "/v2/x"},
    ),
    "the scheme is passed on": (
        with_middleware(A, headers_customrequestheaders_X__Forwarded__Proto="https"),
        {"a.test/x": "/x"},
    ),
}
"""Name → the services, and by request over HTTPS the address of the redirect, or the path that the service gets."""


def describe(result):
    if result.refusals:
        return REFUSED
    return sorted(
        " ".join(filter(None, (name, each.address, each.basic_auth, *each.allow_from, "and HTTP" * each.keep_http)))
        + (f" to {each.redirection.to}" if each.redirection else "")
        for name, app in result.apps.items()
        for each in app.routes
    )


def make_random_services(random):
    """Return services with up to five routers, most of which overlap."""

    def seldom(*values, chance=0.25):
        return random.choice(values) if random.random() < chance else ""

    def make_rule():
        host = seldom("Host(`b.test`)", f"({A} || Host(`b.test`))", "Host(`x.a.test`)", "Host(`*.a.test`)") or A
        paths = (
            f"{kind}(`{path}`)" for kind in ("PathPrefix", "PathPrefix", "Path") for path in ("/a", "/a/", "/a/b/")
        )
        other = seldom("Method(`GET`)", "!PathPrefix(`/a`)", f"ClientIP(`{OFFICE}`)", "PathRegexp(`b`)", chance=0.1)
        parts = (seldom("HostRegexp(`.+`)", chance=0.05) or host, seldom(*paths, "Path(`/`)", chance=0.6), other)
        return " && ".join(filter(None, parts))

    is_outside = random.random() < 0.25
    # Traefik 3.7.1 panics at a login without users.
    names = [
        *sorted({name.partition(".")[0] for name in MIDDLEWARES} - {"nobody"}),
        "login",
        "office",
        "https",
        "sso@file",
    ]
    labels = {name: {} for name in ("one", "two", "proxy")}
    for number in range(random.randint(1, 5)):
        entry_points = random.choice(["", "web", "web", "websecure", "websecure", "web,websecure", "inside"])
        has_tls = random.random() < (0.9 if "secure" in entry_points else 0.2)
        labels[random.choice(["one"] * 5 + ["two"] * 3 + ["proxy"])] |= router(
            seldom("r0", chance=0.05) or f"r{number}",
            make_rule(),
            entrypoints=entry_points,
            middlewares=",".join(filter(None, (seldom(*names, chance=0.5), seldom(*names, chance=0.15)))),
            priority=seldom("1", "30", "99", "-1"),
            service=seldom("noop@internal", "missing", "two-s", chance=0.06),
            **({"tls_options": "mtls@file"} if is_outside and random.random() < 0.15 else {"tls": "true" * has_tls}),
        )
    for name in ("one", "two"):
        if enable := seldom("true", "true", "true", "True", "false", chance=0.6):
            labels[name]["traefik.enable"] = enable
    flags = (
        seldom("--providers.docker.exposedbydefault=false"),
        seldom(TO_HTTPS),
        seldom("--entrypoints.websecure.http.tls=true", chance=0.4),
        seldom(*(f"--entrypoints.{name}.asdefault=true" for name in ("web", "websecure", "inside"))),
        seldom(
            *(
                f"--entrypoints.{name}.http.middlewares={middleware}@docker"
                for name in ("web", "websecure", "inside")
                for middleware in ("office", "both", "https")
            )
        ),
    )
    given = {"image": None} if is_outside else {"flags": list(filter(None, flags))}
    return compose(labels["one"], labels["two"], proxy=labels["proxy"], **given)
