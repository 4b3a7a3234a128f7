# shellcheck shell=sh
# Gives a replica the data directory of a new cluster. It runs at every start of the pod, and acts once.
#
#   restore.sh backup|survivor BACKUP_NAME|newest KEEP_DATA_AS
#
# It never deletes a data directory, and moves one only after its replacement is complete. A wrong key or a damaged
# backup therefore changes nothing.
origin=$1 backup=$2 keep_data_as=$3
data=$EVERMINT_DATA_DIR
new=$data.new
kept=$(dirname "$data")/$keep_data_as

create() {
    if [ "$origin" = survivor ]; then
        evermint cluster recover "$data" --data-dir "$1"
    else
        directory=${EVERMINT_BACKUP_DIRECTORY:-$data/backups}
        [ "$backup" != newest ] || backup=
        [ ! -f "$directory/$backup" ] || backup=$directory/$backup
        evermint cluster restore ${backup:+"$backup"} --data-dir "$1" --backup-directory "$directory"
    fi
}

if [ -z "$keep_data_as" ]; then
    if [ -e "$data/identity" ]; then
        echo "nothing is restored, because $data has data; set recovery.keepDataAs to replace it"
    else
        create "$data"
    fi
    exit
fi

if [ -e "$kept" ]; then
    echo "nothing is created, because $kept exists; to do it again, choose another recovery.keepDataAs"
else
    rm -rf "$new"
    create "$new"
    mkdir -p "$data"
    mv "$data" "$kept"
    echo "the previous data directory is now $kept"
fi

# This also completes a run that was interrupted after the first move.
if [ ! -e "$data" ]; then
    mv "$new" "$data"
    sync "$(dirname "$data")"
fi
