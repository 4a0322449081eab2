"""The Dockerfile stage that compiles an Apache module, with which a request through the proxy's TLS counts as HTTPS.

Without it, a rule that redirects to HTTPS loops. Apache has no setting for this, and Debian has no such module. The
rules cannot be translated during the build, because sites also write them while they run.
"""

from api.formats.detection.dockerfile_instructions import make_apt_install_step, make_file_step

PACKAGES = ("gcc", "libc6-dev", "apache2-dev")
COPY_MODULE = "COPY --from=https-module /tmp/.libs/mod_proxied_https.so /usr/lib/apache2/modules/"
# `ssl_conn_is_ssl` gets no request, so the result is noted on the connection.
_SOURCE = """#include <httpd.h>
#include <http_config.h>
#include <http_protocol.h>
#include <http_ssl.h>
static int note_scheme(request_rec *r) {
  const char *scheme = apr_table_get(r->headers_in, "X-Forwarded-Proto");
  if (scheme && !strcmp(scheme, "https")) apr_table_setn(r->connection->notes, "proxied-https", "on");
  else apr_table_unset(r->connection->notes, "proxied-https");
  return DECLINED;
}
static int is_https(conn_rec *c) { return apr_table_get(c->notes, "proxied-https") ? OK : DECLINED; }
static const char *get_scheme(const request_rec *r) { return is_https(r->connection) == OK ? "https" : NULL; }
static apr_port_t get_port(const request_rec *r) { return is_https(r->connection) == OK ? 443 : 0; }
static void register_hooks(apr_pool_t *pool) {
  ap_hook_post_read_request(note_scheme, NULL, NULL, APR_HOOK_FIRST);
  ap_hook_ssl_conn_is_ssl(is_https, NULL, NULL, APR_HOOK_FIRST);
  ap_hook_http_scheme(get_scheme, NULL, NULL, APR_HOOK_FIRST);
  ap_hook_default_port(get_port, NULL, NULL, APR_HOOK_FIRST);
}
module proxied_https_module = {STANDARD20_MODULE_STUFF, NULL, NULL, NULL, NULL, NULL, register_hooks};"""


def make_module_stage(image: str) -> list[str]:
    """Return the stage. It does not depend on the project, so a node builds it once for each base `image`."""
    return [
        "# With this module, Apache treats requests that have reached the proxy over TLS as HTTPS.",
        f"FROM {image} AS https-module",
        *make_apt_install_step(PACKAGES),
        make_file_step(_SOURCE, "/tmp/mod_proxied_https.c"),
        "RUN cd /tmp && apxs -c mod_proxied_https.c",
    ]
