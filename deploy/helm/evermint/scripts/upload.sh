# shellcheck shell=sh
# Copies a replica's new backups to object storage, at an interval.
#
#   upload.sh REMOTE SECONDS
#
# It never deletes or replaces a file there: a replica that has lost its volume must not affect the earlier backups.
remote=$1 seconds=$2

# As process 1, the shell would ignore the signal.
trap 'exit 0' TERM

# A failure must not end the container, because the pod would then stop being ready.
while true; do
    rclone copy /var/backups/evermint "$remote" --filter '+ /evermint-*.backup' --filter '- **' \
        --ignore-existing --no-traverse --verbose --stats 0 &
    wait $! || echo "cannot copy the backups to $remote; next attempt in $seconds seconds"
    sleep "$seconds" &
    wait $!
done
