#!/bin/sh
# Installs this folder's replica as the systemd service `evermint`. Run it as root on its host.
#
#   sh install --new-cluster    on the first host of a new cluster
#   sh install                  on any other host, and for any later change
#   sh install --roll-back      to return to an older program
#
# It checks before it changes anything, restarts the replica only if it has to, and returns when a
# voter can fail again. It replaces only files and settings that an earlier folder has put there.
set -eu

own='@OWN@'
others='@OTHERS@'
# Whether the cluster was running when this folder was prepared, or is being restored.
cluster_exists='@CLUSTER_EXISTS@'
# The program that prepared this folder, and its feature level.
version='@VERSION@'
level='@LEVEL@'

etc=/etc/evermint
data=/var/lib/evermint/data
program=/usr/local/bin/evermint
unit=/etc/systemd/system/evermint.service
work=/run/evermint-install
secrets='kek kek.former admin-token api.key rclone.conf'
again='prepare the host again with "evermint cluster prepare", and copy its folder here'

fail() {
    echo "error: $1" >&2
    [ $# = 1 ] || echo "try: $2" >&2
    exit 1
}

sum() { sha256sum | cut -c 1-64; }
same() { [ -e "$1" ] && [ -e "$2" ] && [ "$(sum <"$1")" = "$(sum <"$2")" ]; }
version_of() { "$1" --version | cut -d ' ' -f 2; }
is_older() { [ "$1" != "$2" ] && [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" = "$1" ]; }

# The installed file of this name, or else the folder's.
file() {
    for path in "$etc/$1" "$held/$1" "$PWD/$1"; do [ ! -e "$path" ] || break; done
    echo "$path"
}

# Contexts and variables must not redirect a command.
run() { env -i PATH="$PATH" "$newest" --context= "$@"; }

# Runs a command at the gateways $1.
call() {
    gateways=$1
    shift
    run --gateway "$gateways" --deadline 10s --tls-ca "$(file ca.crt)" --admin-token-file "$token" "$@"
}

# Whether a replica of this cluster runs at one of the gateways $1, even without a majority.
responds() { [ -n "$1" ] && { call "$1" health >/dev/null 2>&1 || call "$1" whoami >/dev/null 2>&1; }; }

# Repeats a command until it succeeds, for about $1 seconds.
retry() {
    end=$(($(date +%s) + $1))
    shift
    until "$@"; do
        [ "$(date +%s)" -lt "$end" ] || return 1
        sleep 1
    done
}

# Moves the secrets out of the folder, into memory that only root can read. After a failure, the
# script can run again without a new copy.
hold_secrets() {
    grep -qF "\"$own\"" "$(file evermint.toml)" ||
        fail "this folder is for $own, but $etc/evermint.toml has another address" "use this host's own folder"
    same ca.crt "$(file ca.crt)" ||
        fail "this folder has another CA than $etc/ca.crt, so it is for another cluster" \
            "prepare the host in the directory of its own cluster, with --out"

    [ ! -e kek ] || rm -rf "$held"
    install -d -m 700 $work "$held"
    for name in $secrets; do [ ! -e "$name" ] || install -m 600 "$name" "$held/"; done
    for name in $secrets api.crt ca.crt; do
        ! grep -qF "$etc/$name\"" evermint.toml || [ -s "$(file "$name")" ] || fail "$(file "$name") is missing or empty" "$again"
    done
    [ ! -e "$held/kek.former" ] || same "$held/kek" "$(file kek)" || same "$held/kek.former" "$(file kek)" ||
        fail "$etc/kek is neither this folder's key nor the one that it replaces" "use the newest copy of the cluster's directory"
}

# Sets $found to the program to install, and $newest to the one that runs this script's commands.
choose_program() {
    for found in ./evermint ../evermint $program; do [ ! -f "$found" ] || break; done
    [ -f "$found" ] || fail "the program evermint is not beside this folder" "copy it to $(dirname "$PWD")"
    newest=$program
    ! same "$found" $program || return 0

    install -D "$found" $program.new
    $program.new --version >/dev/null ||
        fail "$(realpath "$found") does not run on this host" "copy a build for $(uname -sm) there"
    found=$program.new
    if ! $is_member || [ ! -f $program ] || ! is_older "$(version_of $found)" "$(version_of $program)"; then
        newest=$found
    elif [ "$option" != --roll-back ]; then
        fail "the program beside this folder is older than the installed one" "copy a current one there, or add --roll-back"
    elif is_older "$(version_of $found)" "$version"; then
        call "$own" cluster status -o json | awk -v level=$level '/^  "feature_level"/ { is_below = $2 + 0 < level } END { exit !is_below }' ||
            fail "the older program needs a cluster below feature level $level" "restore a backup from before the upgrade"
    fi
}

as_service() { runuser -u evermint -- test "$@"; }
needs_file() { as_service -r "$1" || fail "the user evermint cannot read $1" "put that file on this host"; }
needs_program() { command -v "$1" >/dev/null || fail "$1 is not installed" "install it, as with: apt install rclone"; }
needs_directory() {
    [ -e "$1" ] || install -d -m 700 -o evermint "$1"
    as_service -w "$1" -o -w "$2" || fail "the user evermint cannot write to $1" "give it that directory, or set another one"
}

# Writes the host's next settings and unit to $held.
check_settings() {
    id evermint >/dev/null 2>&1 || useradd --system --home-dir /var/lib/evermint evermint
    : @CHECKS@

    cp evermint.toml evermint.service "$held/"
    if [ -e $etc/evermint.toml ] && ! same evermint.toml $etc/evermint.toml; then
        set -- earlier/*.evermint.toml
        [ -e "$1" ] || set --
        ! is_older "$(version_of "$newest")" "$version" || fail "this folder needs evermint $version" "copy it to $(dirname "$PWD")"
        run cluster merge-settings --out "$held/evermint.toml" $etc/evermint.toml evermint.toml "$@"
    fi

    # An older program may not report its start.
    ! is_older "$(version_of "$found")" "$version" || sed -i s/^Type=notify/Type=exec/ "$held/evermint.service"
    if [ -e $unit ]; then
        digest=$(sed s/^Type=exec/Type=notify/ $unit | sum)
        [ "$digest" = "$(sum <evermint.service)" ] || [ -e "earlier/$digest.evermint.service" ] ||
            fail "$unit is not from a folder of this host" "move your changes into a drop-in with \"systemctl edit evermint\", and delete that file"
    fi
}

# Runs `cluster init` or `cluster restore`, before the host's files are installed.
create_cluster() {
    [ ! -e "$held/kek.former" ] || set -- "$@" --kek-former-file "$held/kek.former"
    [ ! -e "$held/rclone.conf" ] || set -- "$@" --backup-rclone-config "$held/rclone.conf"
    kek=$held/kek
    [ -e "$kek" ] || kek=$etc/kek
    run cluster "$@" --config "$held/evermint.toml" --kek-file "$kek"
    rm -f $etc/join-token
}

request_join_token() { problem=$(call "$others" cluster join-token --out "$held/join-token" 2>&1); }

fetch_join_token() {
    [ -n "$others" ] || fail "this folder names no other host to join" "add --new-cluster if this is the first host of a new cluster"
    echo "requesting a join token from $others"
    retry 15 request_join_token && return

    if call "$others" health >/dev/null 2>&1 && ! call "$others" whoami >/dev/null 2>&1; then
        fail "the cluster refuses the admin token of this folder" \
            "copy the current one into the cluster's directory from $etc/admin-token on another host; then $again"
    fi
    echo "$problem" >&2
    [ "$cluster_exists" = true ] || responds "$others" ||
        echo "If no host of this cluster is installed yet, install the first one with --new-cluster." >&2
    exit 1
}

# Gives a host without data a cluster, or a token to join one.
enter_cluster() {
    [ ! -e $unit ] || systemctl stop evermint
    ! responds "$own" || fail "a replica already runs at $own, and this folder is for that host" \
        "use this host's own folder; to replace the other host, switch it off, and point its name to this one"

    if [ "$option" = --new-cluster ]; then
        if [ "$cluster_exists" = true ] || responds "$others"; then
            fail "the cluster of this folder already exists" \
                "to join it, leave out --new-cluster; for a second cluster, prepare its hosts with --context NAME"
        fi
        create_cluster init --check-peers >/dev/null
        echo "created a new cluster"
    elif [ -e restore.backup ] && ! responds "$others"; then
        create_cluster restore restore.backup >"$held/restored"
        sed '1d; s/ --gateway NEW_URL//g' "$held/restored"
        touch "$data/restored-$(sum <restore.backup)"
    else
        fetch_join_token
    fi
}

# Copies $1 to $2 in one step, with the mode $3 and the owner $4, unless it is there already.
put() { same "$1" "$2" || { install -m "$3" -o "$4" "$1" "$2.new" && mv "$2.new" "$2"; }; }

# Installs the files that a running replica reads again.
install_live_files() {
    install -d -m 755 $etc
    for name in admin-token rclone.conf; do
        if [ ! -e "$held/$name" ] || same "$held/$name" $etc/$name; then
            continue
        elif ! $is_member || [ ! -e $etc/$name ] || [ -e "earlier/$(sum <$etc/$name).$name" ]; then
            put "$held/$name" $etc/$name 600 evermint
        else
            echo "keeping $etc/$name, which is not from an earlier folder of this host"
        fi
    done
    token=$etc/admin-token

    put ca.crt $etc/ca.crt 644 root
    if [ -e "$held/api.key" ]; then
        put "$held/api.key" $etc/api.key 600 evermint
        put api.crt $etc/api.crt 644 evermint
        echo "installed the certificate for $own"
    else
        echo "kept the certificate, because this folder was installed before; to renew it, $again"
    fi
    [ ! -e "$held/join-token" ] || put "$held/join-token" $etc/join-token 600 evermint
}

needs_restart() {
    [ -e $work/unfinished ] || [ "$found" = $program.new ] || { [ -e "$held/kek.former" ] && ! same "$held/kek" $etc/kek; } ||
        ! same "$held/evermint.toml" $etc/evermint.toml || ! same "$held/evermint.service" $unit
}

# Installs the files that a replica reads at its start. $work/unfinished has the ones that it runs with.
install_startup_files() {
    if [ ! -e $work/unfinished ]; then
        mkdir $work/unfinished
        for path in $etc/kek $etc/kek.former $etc/evermint.toml $unit; do [ ! -e "$path" ] || cp -p "$path" $work/unfinished/; done
        [ ! -e $program ] || ln -f $program $program.before
    fi

    [ ! -e "$held/kek.former" ] || put "$held/kek.former" $etc/kek.former 600 evermint
    if [ -e "$held/kek.former" ] || [ ! -e $etc/kek ]; then
        put "$held/kek" $etc/kek 600 evermint
    elif [ -e "$held/kek" ] && ! same "$held/kek" $etc/kek; then
        echo "keeping $etc/kek, which differs from this folder's"
    fi
    put "$held/evermint.toml" $etc/evermint.toml 644 root
    put "$held/evermint.service" $unit 644 root
    [ "$found" != $program.new ] || mv "$found" $program
    newest=$program
    systemctl daemon-reload
}

# Ends the script. A replica that ran before gets its previous files back.
fail_to_start() {
    echo "The replica's log ends with:" >&2
    journalctl --quiet --no-pager --output cat --lines 5 _SYSTEMD_UNIT=evermint.service >&2
    if $was_active && [ -e $work/unfinished/evermint.service ]; then
        ! same $program.before $program || rm $program.before
        [ ! -e $program.before ] || mv $program.before $program
        mv $work/unfinished/evermint.service $unit
        mv $work/unfinished/* $etc/ && rmdir $work/unfinished
        systemctl daemon-reload
        ! systemctl restart evermint || echo "The replica runs again with its previous program and settings." >&2
    fi
    fail "the replica has exited"
}

is_healthy() { problem=$(call "$own" health 2>&1); }
serves() { is_healthy || { systemctl is-active --quiet evermint || fail_to_start && false; }; }
read_status() { status=$(call "$own" cluster status 2>&1); }

# Whether a voter can fail, if the cluster is meant to have several. A new replica needs some seconds to get its vote.
is_settled() {
    read_status || return 1
    [ "$(echo "$status" | grep -c ' https://')" -lt 3 ] || echo "$status" | grep -q '[1-9] of .* can fail' ||
        call "$own" cluster status -o json | tr -d ' \n' | grep -qE '"chosen_voters":\[[0-9]+(,[0-9]+)?\]'
}

start() {
    was_settled=false
    if needs_restart; then
        # The restart of a replica that does not serve cannot make things worse.
        if $was_active && retry 10 is_healthy; then
            retry 30 is_settled || {
                echo "$status" >&2
                fail "a restart now could cost the cluster its majority" "repair the other replicas first, and run this script again"
            }
            was_settled=true
        fi
        install_startup_files
        systemctl restart evermint || fail_to_start
    fi
    systemctl enable --quiet --now evermint || fail_to_start

    echo "waiting for the replica"
    retry 120 serves || { echo "$problem" >&2 && fail "the replica is running, but does not serve at $own yet" "journalctl -u evermint"; }
    if grep -qs "$etc/kek.former" $work/unfinished/evermint.toml && ! grep -q "$etc/kek.former" $etc/evermint.toml; then
        rm -f $etc/kek.former
    fi
    rm -rf $work/unfinished $program.before

    retry 40 is_settled || ! $was_settled || retry 260 is_settled || fail "the cluster cannot lose a voter yet" "evermint doctor"
    echo "$status" | sed -n 's/^tolerance  *//p'
}

option=$*
case $option in
'' | --new-cluster | --roll-back) ;;
*) echo "usage: sh $0 [--new-cluster | --roll-back]" >&2 && exit 2 ;;
esac
cd "$(dirname "$0")"
[ "$(id -u)" = 0 ] || fail "this script needs root" "sudo sh $0 $*"
trap 'rm -f $secrets $program.new' EXIT
trap 'exit 1' HUP INT TERM
[ -d /run/systemd/system ] || fail "this host does not run systemd"
PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin
[ -s api.crt ] || fail "$PWD/api.crt is missing or empty" "$again"
held=$work/$(sum <api.crt)

is_member=false was_active=false
if grep -qs '^replica = ' $data/identity; then is_member=true; fi
if $is_member && systemctl is-active --quiet evermint; then was_active=true; fi

hold_secrets
token=$(file admin-token)
$is_member || [ ! -e "$held/admin-token" ] || token=$held/admin-token
choose_program
check_settings
if ! $is_member; then
    enter_cluster
elif [ -e restore.backup ] && [ ! -e "$data/restored-$(sum <restore.backup)" ]; then
    fail "this folder restores a backup, but this host has a replica's data" "stop the replicas of all hosts, and move $data away on each"
elif [ "$option" = --new-cluster ]; then
    echo "this host already belongs to a cluster, so --new-cluster has no effect"
fi
install_live_files
start

rm -rf $work restore.backup $etc/join-token
echo "the replica serves at $own; this folder's secrets are deleted"
