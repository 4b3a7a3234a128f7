#!/bin/sh
# Evermint's stand-in for az. It prints the sandbox's placeholder as an access token, and leaves all else to the real az.

resource=management.azure.com previous='' placeholder='' query='' output=json
for argument in "$@"; do
    case $previous in
    --resource | --scope) resource=$argument ;;
    --query) query=$argument ;;
    --output | --out | -o) output=$argument ;;
    esac
    case $argument in
    --resource=* | --scope=*) resource=${argument#*=} ;;
    --query=*) query=${argument#*=} ;;
    --output=* | --out=* | -o=*) output=${argument#*=} ;;
    -o?*) output=${argument#-o} ;;
    --resource-type*) previous=unsupported && break ;;
    esac
    previous=$argument
done
resource=${resource#*://}
resource=${resource%/.default}
resource=${resource%/}
case $resource in
management.*) ;;
*.core.windows.net) resource=storage.azure.com ;;
esac

case $resource in
    # RESOURCES
    *) ;;
esac

has_login() {
    grep -qs '"tenantId"' "${AZURE_CONFIG_DIR:-$HOME/.azure}/azureProfile.json"
}

if [ "${1:-} ${2:-}" = "account get-access-token" ] && [ -n "$placeholder" ] && [ "$previous" != unsupported ] && ! has_login; then
    case $query/$output in
    /*)
        # The placeholder lasts as long as its provider is attached.
        printf '{"accessToken":"%s","expiresOn":"2099-12-31 00:00:00.000000","expires_on":4102358400,"tokenType":"Bearer"}\n' "$placeholder"
        exit
        ;;
    accessToken/tsv) printf '%s\n' "$placeholder" && exit ;;
    accessToken/json) printf '"%s"\n' "$placeholder" && exit ;;
    *) ;;
    esac
fi

set -f
IFS=:
for directory in $PATH; do
    if [ "${directory##*/}" != stand-ins ] && [ -f "$directory/az" ] && [ -x "$directory/az" ]; then
        exec "$directory/az" "$@"
    fi
done
# SDKs go on to their next source after the words "az login".
echo "ERROR: az is not installed. This is Evermint's stand-in, which cannot run 'az login', and only gives tokens for the attached providers." >&2
exit 1
