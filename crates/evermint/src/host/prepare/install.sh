#!/bin/sh
# Installs this folder's replica as the systemd service `evermint`. Run it as root on its host.
#
#   sh install --new-cluster    on the first host of a new cluster
#   sh install                  on any other host, and to renew the certificate or to rejoin
#
# Of the files that are already installed, it replaces only the API's certificate and its key.
set -eu

own='@OWN@'
others='@OTHERS@'
# Whether the cluster was running when this folder was prepared.
cluster_exists='@CLUSTER_EXISTS@'

etc=/etc/evermint
program=/usr/local/bin/evermint
unit=/etc/systemd/system/evermint.service
again='prepare the host again with "evermint cluster prepare", and copy its folder here'

fail() {
    echo "error: $1" >&2
    [ $# = 1 ] || echo "try: $2" >&2
    exit 1
}

# The installed file of this name, or else the folder's.
file() { if [ -e "$etc/$1" ]; then echo "$etc/$1"; else echo "$PWD/$1"; fi; }

# Runs a command at the gateways $1. Contexts and variables must not redirect it.
call() {
    gateways=$1
    shift
    env -i "$program" --context= --gateway "$gateways" --deadline 10s \
        --tls-ca "$(file ca.crt)" --admin-token-file "$(file admin-token)" "$@"
}

# Whether a replica of this cluster runs at one of the gateways $1, even without a majority.
responds() { call "$1" health >/dev/null 2>&1 || call "$1" whoami >/dev/null 2>&1; }

# Repeats a command until it succeeds, for about $1 seconds.
retry() {
    end=$(($(date +%s) + $1))
    shift
    until "$@"; do
        [ "$(date +%s)" -lt "$end" ] || return 1
        sleep 2
    done
}

check_folder() {
    for name in kek admin-token api.crt api.key ca.crt evermint.toml; do
        [ -s "$(file $name)" ] || fail "$(file $name) is missing or empty" "$again"
    done
    grep -qF "\"$own\"" "$(file evermint.toml)" ||
        fail "this folder is for $own, but $etc/evermint.toml has another address" "use this host's own folder"
    cmp -s ca.crt "$(file ca.crt)" ||
        fail "this folder has another CA than $etc/ca.crt, so it is for another cluster" \
            "prepare the host in the directory of its own cluster, with --out"

    for name in kek admin-token evermint.toml; do
        [ ! -e $name ] || cmp -s $name "$(file $name)" || echo "keeping $etc/$name, which differs from $PWD/$name"
    done
}

# A member keeps its program, because an upgrade has steps of its own.
install_program() {
    for found in ./evermint ../evermint $program; do [ ! -f "$found" ] || break; done
    if [ -f $program ] && { $is_member || [ "$found" = $program ]; }; then return; fi

    [ -f "$found" ] || fail "the program evermint is not beside this folder" "copy it to $(dirname "$PWD")"
    install -D "$found" $program.new
    if ! $program.new --version >/dev/null; then
        rm $program.new
        fail "$(realpath "$found") does not run on this host" "copy a build for $(uname -sm) there"
    fi
    mv $program.new $program
}

create_cluster() {
    if [ "$cluster_exists" = true ] || { [ -n "$others" ] && responds "$others"; }; then
        fail "the cluster already exists, and --new-cluster would create a second one" "leave out --new-cluster"
    fi
    env -i $program cluster init --context= --config "$(file evermint.toml)" --check-peers >/dev/null
    rm -f join-token $etc/join-token
    echo "created a new cluster"
}

request_join_token() { problem=$(call "$others" cluster join-token --out "$PWD/join-token" 2>&1); }

fetch_join_token() {
    [ -n "$others" ] || fail "this folder names no other host to join" "add --new-cluster if this is the first host of a new cluster"
    echo "requesting a join token from $others"
    rm -f join-token
    retry 15 request_join_token && return

    if call "$others" health >/dev/null 2>&1 && ! call "$others" whoami >/dev/null 2>&1; then
        fail "the cluster refuses the admin token in $(file admin-token)" \
            "copy the current one there from $etc/admin-token on another host, and run this script again"
    fi
    echo "$problem" >&2
    [ "$cluster_exists" = true ] || responds "$others" ||
        echo "If no host of this cluster is installed yet, install the first one with --new-cluster." >&2
    exit 1
}

# Copies $1 to $2 in one step, with the mode $3 and the owner $4.
put() { install -m "$3" -o "$4" "$1" "$2.new" && mv "$2.new" "$2"; }

install_files() {
    id evermint >/dev/null 2>&1 || useradd --system --home-dir /var/lib/evermint evermint
    [ -d $etc ] || install -d -m 755 $etc
    [ -d /var/backups/evermint ] || install -d -m 700 -o evermint /var/backups/evermint

    for name in kek admin-token; do [ -e $etc/$name ] || put $name $etc/$name 600 evermint; done
    for name in ca.crt evermint.toml; do [ -e $etc/$name ] || put $name $etc/$name 644 root; done
    [ -e $unit ] || put evermint.service $unit 644 root
    if [ -e api.key ]; then
        put api.key $etc/api.key 600 evermint
        put api.crt $etc/api.crt 644 evermint
        echo "installed the certificate for $own"
    else
        echo "kept the certificate, because this folder was installed before; to renew it, $again"
    fi
    if [ -e join-token ]; then put join-token $etc/join-token 600 evermint && rm join-token; fi
}

fail_with_log() {
    echo "The replica's log ends with:" >&2
    journalctl --quiet --no-pager --output cat --lines 5 _SYSTEMD_UNIT=evermint.service >&2
    fail "$@"
}

serves() {
    problem=$(call "$own" health 2>&1) && return
    systemctl is-active --quiet evermint || fail_with_log "the replica has exited"
    return 1
}

# In a cluster of three or more, a new replica needs some seconds to get its vote.
is_settled() {
    status=$(call "$own" cluster status 2>&1) || return 1
    [ "$(echo "$status" | grep -c ' https://')" -lt 3 ] || echo "$status" | grep -q '[1-9] of .* can fail'
}

start() {
    systemctl daemon-reload
    systemctl enable --quiet evermint
    systemctl is-active --quiet evermint || systemctl restart evermint

    echo "waiting for the replica"
    retry 60 serves || { echo "$problem" >&2 && fail_with_log "the replica is running, but does not serve at $own yet"; }
    retry 40 is_settled || true
    echo "$status" | sed -n 's/^tolerance  *//p'
}

case "$*" in
'' | --new-cluster) ;;
*) echo "usage: sh $0 [--new-cluster]" >&2 && exit 2 ;;
esac
[ "$(id -u)" = 0 ] || fail "this script needs root" "sudo sh $0 $*"
[ -d /run/systemd/system ] || fail "this host does not run systemd"
PATH=$PATH:/usr/sbin:/sbin
cd "$(dirname "$0")"

is_member=false
if grep -qs '^replica = ' /var/lib/evermint/data/identity; then is_member=true; fi

check_folder
install_program
if $is_member; then
    [ $# = 0 ] || echo "this host already belongs to a cluster, so --new-cluster has no effect"
else
    [ ! -e $unit ] || systemctl stop evermint
    ! responds "$own" || fail "a replica already runs at $own, and this folder is for that host" \
        "use this host's own folder; to replace the other host, switch it off, and point its name to this one"
    if [ $# = 0 ]; then fetch_join_token; else create_cluster; fi
fi
install_files
start

rm -f kek admin-token api.key $etc/join-token
echo "the replica serves at $own; this folder's secrets are deleted"
