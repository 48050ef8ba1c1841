#!/bin/sh
# Installs hashicorp/raft with boltdb, etcd, dqlite, Redis and PostgreSQL from Debian's packages (apt-get, as root or
# through sudo), and builds the programs with which benchmarks/compare.py drives them. It installs arq, pgqueuer, grpcio
# and PySyncObj with pip, for the Python that will run compare.py: $PYTHON, or that of the checkout's .venv, or python3.
#
# The programs go to ${XDG_CACHE_HOME:-~/.cache}/trio_raft-benchmarks; remove that directory to uninstall them. If one
# system fails, the script reports it, installs the others and ends with status 1.
set -fu
cd "$(dirname "$0")" || exit 1

PEERS="${XDG_CACHE_HOME:-$HOME/.cache}/trio_raft-benchmarks"
PACKAGES='golang-go golang-github-hashicorp-raft-dev golang-github-hashicorp-raft-boltdb-dev etcd-server
    golang-etcd-server-dev redis-server postgresql go-dqlite libdqlite-dev golang-github-canonical-go-dqlite-dev gcc'
QUEUES='arq==0.28.0 async-timeout pgqueuer[asyncpg]==1.6.0' # arq needs async-timeout on Python before 3.11.3.
[ -n "${PYTHON:-}" ] || PYTHON=$(command -v ../../.venv/bin/python || echo python3)

status=0
failed() {
    echo "install.sh: $1" >&2
    status=1
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# The benchmarks start their own servers on free ports, so the packages must start no service and create no database.
created=''
create() { # path, mode, text
    [ -e "$1" ] || { printf '%b' "$3" | as_root install -D -m "$2" /dev/stdin "$1" && created="$created $1"; }
}
trap '[ -z "$created" ] || as_root rm -f $created' EXIT
trap 'exit 130' HUP INT TERM

go_program() { # name, directory of its source
    GO111MODULE=off GOPATH=/usr/share/gocode GOFLAGS= go build -o "$PEERS/$1" "./$2" || failed "$1 was not built"
}

python_packages() { # name of their directory, packages
    target=$PEERS/$1-$("$PYTHON" -c 'import sys; print(sys.implementation.cache_tag)') || return
    shift
    rm -rf "$target" &&
        "$PYTHON" -m pip install --quiet --disable-pip-version-check --no-warn-conflicts --target "$target" "$@"
}

package_version() {
    dpkg-query --show --showformat '${Version}' "$1" 2>/dev/null || echo 'not installed'
}

mkdir -p "$PEERS" || exit 1
create /usr/sbin/policy-rc.d 755 '#!/bin/sh\nexit 101\n' || exit 1
create /etc/postgresql-common/createcluster.d/no-cluster.conf 644 'create_main_cluster = false\n' || exit 1
as_root apt-get update || failed 'apt-get update failed'
# shellcheck disable=SC2086  # a list of packages
as_root env DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends $PACKAGES ||
    failed 'packages are missing'
go_program hashicorp hashicorp
go_program etcd-client etcd
export CGO_LDFLAGS_ALLOW=-Wl,-z,now # go-dqlite links with this flag.
go_program dqlite dqlite
# shellcheck disable=SC2086  # a list of packages
python_packages queues $QUEUES || failed 'arq and pgqueuer are missing'
python_packages grpc grpcio==1.86.1 || failed 'grpcio is missing'
python_packages pysyncobj pysyncobj==0.3.17 || failed 'PySyncObj is missing'
{
    echo "hashicorp $(package_version golang-github-hashicorp-raft-dev)"
    echo "etcd $(package_version etcd-server)"
    echo "dqlite $(package_version libdqlite-dev), with go-dqlite $(package_version go-dqlite)"
} > "$PEERS/versions"
echo "Installed in $PEERS:"
cat "$PEERS/versions"
exit "$status"
