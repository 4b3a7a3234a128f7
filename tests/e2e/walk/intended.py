"""The intended differences from the last release. Each docstring names the wrong result that this one corrects."""

import re

from release import PLACEHOLDER
from scripts import EXPORT

AZURE = re.compile(r"\.azure\.(com|us|cn):")


def key_of(reach):
    """The provider and the name of a credential, which stay when its value is replaced."""
    return reach.provider, reach.secret.split("-", 2)[-1]


def hosts_of(reaches, reach):
    """The hosts of the credential in `reach`, each with its way."""
    return {(each.way, each.host) for each in reaches if key_of(each) == key_of(reach)}


def is_named(host, step):
    """Whether a command or its file has the host, or the name of its Azure resource."""
    name = host.removesuffix(":443").removeprefix("*.")
    resource = AZURE.search(host) and re.search(rf"resource\W+{re.escape(name.split('.')[0])}\b|//{re.escape(name.split('.')[0])}\.", str(step))
    return name in str(step) or bool(resource)


def is_supplied(reach, difference):
    """Whether the last command has brought the value."""
    was_stored = any(old.secret == reach.secret for old in difference.old.before | difference.new.before)
    return reach.secret in str(difference.script[-1]) and not was_stored


def open_server_is_refused(difference):
    """A request that did not name both a key and its further server was carried out on a guess."""
    if difference.reach or difference.script[-1] == EXPORT:
        return False
    remedy = r"credential_key is missing, .*`(--credential-key|credential_key:) \w+`|(the setting|--config) server\.\w+="
    return difference.new.result.returncode != 0 and re.search(remedy, difference.new.result.stderr.partition("error: ")[2])


def further_credential_is_accepted(difference):
    """A further credential was refused because of its name. --add-credential says what it is."""
    old, new = difference.old.result, difference.new.result
    return not difference.reach and "looks like the provider's own" in old.stderr and new.returncode == 0


def key_keeps_its_hosts(difference):
    """A key gained or left a host although the request did not name it for that host."""
    reach = difference.reach
    if not reach or difference.script[-1] == EXPORT:
        return False
    had_it = (reach.way, reach.host) in hosts_of(difference.new.before, reach)
    if difference.is_gained:
        return had_it
    return not had_it and not (is_supplied(reach, difference) and is_named(reach.host, difference.script[-1]))


def new_value_goes_to_its_named_host(difference):
    """A new value that came with an address stayed at the hosts of the old value."""
    reach, step = difference.reach, difference.script[-1]
    if not (reach and is_supplied(reach, difference)):
        return False
    if difference.is_gained:
        return is_named(reach.host, step) and not step.stdin.partition('"profiles"')[2]
    return re.search(r"base_url|server\.|resource|API_HOST|\"url\"", str(step)) and not is_named(reach.host, step)


def added_key_goes_to_the_vendor_in_use(difference):
    """An added key went nowhere if one of its provider's routes led to a gateway, although another leads to the vendor."""
    reach, new = difference.reach, difference.new
    if not (reach and difference.is_gained and reach.way == PLACEHOLDER and not hosts_of(new.ever, reach)):
        return False
    return is_supplied(reach, difference) and any(
        (route.provider, route.host) == (reach.provider, reach.host) and route.way != PLACEHOLDER for route in new.after
    )


INTENDED = {
    (0, 2, 0): [
        open_server_is_refused,
        further_credential_is_accepted,
        key_keeps_its_hosts,
        new_value_goes_to_its_named_host,
        added_key_goes_to_the_vendor_in_use,
    ],
}
