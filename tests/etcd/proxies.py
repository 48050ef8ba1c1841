"""Debian's HAProxy and nginx in front of the members, on free ports of loopback."""

import os
import shutil
from contextlib import contextmanager

from tests.etcd.programs import missing
from tests.etcd.servers import Server, running
from tests.support.manual import blocks
from tests.support.ports import held_ports

NGINX = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    %(temporary)s
    upstream etcd { %(servers)s }
    server {
        listen 127.0.0.1:%(port)s;
        location / { proxy_pass http://etcd; %(settings)s }
    }
}
"""


def haproxy_of_the_manual(cluster):
    """The manual's configuration, with this cluster's addresses and files."""
    [text] = blocks("etcd", "Load balancers", "text")
    for number, member in enumerate(cluster.members, start=1):
        text = text.replace(f"db{number}.example.org:2379", f"127.0.0.1:{member.port}")
    assert "example.org" not in text
    if (files := cluster.client_files) is None:
        return "".join(line for line in text.splitlines(keepends=True) if "check-ssl" not in line)
    (files / "client.pem").write_text((files / "certificate.pem").read_text() + (files / "key.pem").read_text())
    return text.replace("/etc/haproxy", str(files))


@contextmanager
def haproxy(directory, cluster, text, *, before=()):
    """``text`` is a configuration with the line ``bind :2379``."""
    assert "bind :2379\n" in text
    with held_ports() as [port]:
        file = directory / "haproxy.cfg"
        file.write_text(text.replace("bind :2379", f"bind 127.0.0.1:{port}"))
        command = [*before, *haproxy_command(file)]
        with _serving(Server("haproxy", command, port, directory, context=cluster.members[0].context)) as proxy:
            yield proxy


def haproxy_command(file):
    # Without -n, it allocates memory for as many connections as the hard limit of open files allows.
    return [_program("haproxy", "haproxy"), "-db", "-n", "100", "-f", file]


@contextmanager
def nginx(directory, cluster, settings="", *, before=(), status=200):
    """With the default of every other setting that affects a request.  Waits until one gets ``status``."""
    with held_ports() as [port]:
        temporary = (f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        servers = (f"server 127.0.0.1:{member.port};" for member in cluster.members)
        file = directory / "nginx.conf"
        parts = {"temporary": " ".join(temporary), "servers": " ".join(servers), "port": port, "settings": settings}
        file.write_text(NGINX % parts)
        command = [*before, _program("nginx", "nginx-light"), "-e", "stderr", "-p", directory, "-c", file]
        with _serving(Server("nginx", command, port, directory), status) as proxy:
            yield proxy


@contextmanager
def _serving(proxy, status=200):
    with running(proxy):
        try:
            proxy.wait_until_ready(status)
            yield proxy
        finally:
            print(f"---- {proxy.name}\n{proxy.log}")  # noqa: T201  # pytest shows it after a failure


def _program(name, package):
    """Debian keeps /usr/sbin off the PATH of ordinary users."""
    return shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin") or missing(f"{name} (Debian: {package})")
