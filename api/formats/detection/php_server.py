"""The Dockerfile steps that configure Apache and PHP, for an application behind the cluster's proxy."""

from api.formats.detection.apache_https_module import COPY_MODULE
from api.formats.detection.dockerfile_instructions import make_file_step

START_COMMAND = "apache2 -f /etc/site.conf -DFOREGROUND"
_MODULES = (
    "mpm_prefork authz_core authz_host authz_user authn_core authn_file auth_basic access_compat alias autoindex dir"
    " env expires filter deflate headers mime proxied_https remoteip rewrite setenvif"
)
_PRIVATE_FILES = (
    r"(\.(sql|dump)(\.\w+)?|\.(sqlite3?|db)(-\w+)?|\.(bak|old|orig|save|swp|log|env|ini|inc|lock|dist|neon|twig"
    r"|phar|key|pem|cgi|pl|py|rb)|\.php[^/]+|\.log\.[^/]*|[~#]|/error_log|/(composer|auth|package|package-lock)\.json|/phpunit\.xml)$"
)
_WEB_FILES = (
    r"\.(php|phtml|[xs]?html?|css|m?js|map|wasm|txt|webmanifest|rss|atom|xsl|ics|vcf|vtt|pdf|epub|docx?|pptx?|od[tp]"
    r"|a?png|jpe?g|gif|svgz?|webp|avif|heic|gpx|ico|cur|bmp|tiff?|woff2?|[ot]tf|eot|mp[34]|m4[av]|og[agv]|opus|wav|flac|webm|mov)$"
    r"|/(manifest\.json|(sitemap|feed|rss|atom|browserconfig|bingsiteauth|opensearch)[^/]*\.xml(\.gz)?)$"
    r"|/(\.well-known|assets|static|build|dist|js|css|i18n|lang|locales?"
    r"|img|images|fonts|media|files|uploads?|downloads?)/"
)
"""What is served from a folder that mixes pages with settings and data, whose names no list could foresee."""
# Apache sends a script's source if it does not know the handler, or skips it with another host's <IfModule>.
_HTACCESS_EDITS = (
    r"/-source/!s,^(\s*(SetHandler|AddHandler|AddType|ForceType)\s+)\S*(php|fcgi)\S*,\1application/x-httpd-php,I",
    r"/^\s*Add(Handler|Type)\s+application\/x-httpd-php\s/IH",
    "$G",
)
# Only PHP's CGI reads .user.ini, whose prepended script may be a site's login.
_COPY_PREPENDED_SCRIPT = (
    r"""sed -nE "s,^\s*(auto_(pre|ap)pend_file)\s*=\s*([^;\r]*[^;\r ]).*,\nphp_value \1 \3,p" "$0" >> """
    '"${0%.user.ini}.htaccess"'
)
ADAPT_HOST_SETTINGS = (
    f"RUN find . -name .htaccess -type f -exec sed -i -E '{';'.join(_HTACCESS_EDITS)}' {{}} + && \\\n"
    f"  find . -name .user.ini -type f -exec sh -c '{_COPY_PREPENDED_SCRIPT}' {{}} \\;"
)
"""Adapts the settings that a site has for another host."""
_PRIVATE_IN_PROJECT_ROOT = (
    r"\.(ya?ml|toml|sh|conf)$|^/(Dockerfile|Containerfile|Procfile|Makefile)|^/vendor/(composer/|.*\.php)"
)
# The proxy keeps idle connections open, each of which would occupy a process.
_APACHE_CONFIG = r"""Include /etc/apache2/mods-available/php*.load
ServerName localhost
Listen ${PORT}
DefaultRuntimeDir /tmp
PidFile /tmp/apache.pid
ErrorLog /proc/self/fd/2
CustomLog /proc/self/fd/1 "%a %t \"%r\" %>s %b"
ServerTokens Prod
TraceEnable Off
KeepAlive Off
StartServers 2
MinSpareServers 2
MaxSpareServers 5
MaxRequestWorkers 24
TypesConfig /etc/mime.types
AddOutputFilterByType DEFLATE text/html text/css text/javascript application/javascript application/json
RemoteIPHeader X-Forwarded-For
RemoteIPInternalProxy 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 172.16.0.0/12 192.168.0.0/16 fc00::/7
SetEnvIf X-Forwarded-Proto ^https$ HTTPS=on
SetEnvIf Authorization (.+) HTTP_AUTHORIZATION=$1
php_value memory_limit 256M
php_value upload_max_filesize 100M
php_value post_max_size 100M
DirectoryIndex index.php index.html index.htm
<FilesMatch "\.(?i:php|phtml)$">
  SetHandler application/x-httpd-php
</FilesMatch>
AllowEncodedSlashes NoDecode
RewriteEngine On"""
# Further down, a segment with a leading dot may belong to a route, as in /wiki/.NET.
_REFUSE_HIDDEN_FILES = r"""RewriteRule ^/\.(?!well-known/) - [R=404]
RewriteCond %{DOCUMENT_ROOT}$1 -f [OR]
RewriteCond %{DOCUMENT_ROOT}$1 -d
RewriteRule ^(.*?/\.(?!well-known/)[^/]*) - [R=404]"""
# Without short tags, a script that begins with `<?` would be sent as text. A php.ini in the project's root replaces the
# distribution's, and PHP's own defaults show errors to visitors, with the arguments of each call.
_PHP_SETTINGS = """variables_order = EGPCS
session.gc_probability = 1
short_open_tag = On
display_errors = Off
display_startup_errors = Off
log_errors = On
zend.exception_ignore_args = On
expose_php = Off
output_buffering = 4096
auto_prepend_file = /etc/site.php"""
# Apache does not put its environment into $_SERVER, where Symfony looks first.
_PRELUDE = """<?php
$_SERVER += getenv();"""
# Without this, Laravel would ignore an added database and use SQLite in the container.
_LARAVEL_PRELUDE = """(function ($url) {
  $driver = ["postgresql" => "pgsql", "postgres" => "pgsql", "mysql" => "mysql"][strtok($url, ":")] ?? "";
  $keeps = !in_array(getenv("DB_CONNECTION") ?: "sqlite", ["sqlite", "mysql", "pgsql"]);
  foreach ($driver && !$keeps ? ["DB_URL" => $url, "DB_CONNECTION" => $driver] : [] as $name => $value) {
    putenv("$name=$value");
    $_ENV[$name] = $_SERVER[$name] = $value;
  }
})(getenv("DB_URL") ?: getenv("DATABASE_URL") ?: "");"""


def make_server_steps(root: str, *, has_front_controller: bool, is_laravel: bool) -> list[str]:
    """Return the instructions that write the configuration for the document root `root`. They need root."""
    path = "/app" if root == "." else f"/app/{root}"
    private = [_PRIVATE_FILES, *[_PRIVATE_IN_PROJECT_ROOT] * (root == ".")]
    refused = ["|".join(private), *[f"!{_WEB_FILES}"] * (root != "public")]
    # A path such as /export.sql may be one of the application's routes.
    is_file = "RewriteCond %{DOCUMENT_ROOT}%{REQUEST_URI} -f"
    site = [
        _REFUSE_HIDDEN_FILES,
        *(line for pattern in refused for line in (is_file, f'RewriteRule "{pattern}" - [NC,R=404]')),
        f'DocumentRoot "{path}"',
        "<Directory />",
        "  AllowOverride None",
        "  Require all denied",
        "</Directory>",
        f'<Directory "{path}">',
        "  Options FollowSymLinks",
        "  AllowOverride All",
        "  Require all granted",
        *["  FallbackResource /index.php"] * has_front_controller,
        "</Directory>",
    ]
    modules = 'echo "LoadModule ${name}_module /usr/lib/apache2/modules/mod_$name.so"'
    return [
        COPY_MODULE,
        make_file_step("\n".join(["Include /etc/site.load", _APACHE_CONFIG, *site]), "/etc/site.conf"),
        make_file_step(f"{_PRELUDE}\n{_LARAVEL_PRELUDE}" if is_laravel else _PRELUDE, "/etc/site.php"),
        make_file_step(_PHP_SETTINGS, "/etc/site.ini"),
        f"RUN for name in {_MODULES}; do {modules}; done > /etc/site.load && \\\n"
        '  for folder in /etc/php/*/*/conf.d; do cp /etc/site.ini "$folder/90-site.ini"; done',
    ]
