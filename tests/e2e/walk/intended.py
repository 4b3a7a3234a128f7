"""The differences between releases that are intended. Each docstring names the wrong result that a release corrects."""

import re

from release import PLACEHOLDER
from scripts import DECLARED_KEYS, EXPORT

AZURE = re.compile(r"\.azure\.(com|us|cn):")
VENDORS = re.compile(r"(openai|anthropic)\.com:|" + AZURE.pattern)


def key_of(reach):
    """The provider and the name of a credential, which stay when its value is replaced."""
    return reach.provider, reach.secret.split("-", 2)[-1]


def routed_hosts(reaches, key):
    return {reach.host for reach in reaches if key_of(reach) == key and reach.way != PLACEHOLDER}


def keys_of_route(reaches, route):
    return {key_of(reach) for reach in reaches if (reach.provider, reach.way) == (route.provider, route.way)}


def azure_key_stays_at_its_resource(difference):
    """An Azure key could reach the resources of other customers, or other resources than that of its routes."""
    reach = difference.reach
    if not (reach and reach.way == PLACEHOLDER and AZURE.search(reach.host)):
        return False
    name, domain = reach.host.split(".", 1)
    if difference.is_gained:
        return reach._replace(host=f"*.{domain}") in difference.old.after
    own = {(host.split(".")[0], host.split(".")[-1]) for host in routed_hosts(difference.new.after, key_of(reach))}
    return (name, domain.split(".")[-1]) not in own


def named_resource_gets_its_key(difference):
    """A route to a gateway kept Azure's own key from the resource that the provider names."""
    reach = difference.reach
    if not (reach and difference.is_gained and reach.way == PLACEHOLDER and key_of(reach)[1] == "AZURE_OPENAI_API_KEY"):
        return False
    return any(f"--config=resource={reach.host.split('.')[0]}" in step.words and reach.provider in step.words for step in difference.script)


def route_follows_a_new_key(difference):
    """Adding a new key and then removing the old one was refused, or left the route without a key."""
    reach, old, new = difference.reach, difference.old, difference.new
    if not reach:
        return "so nothing was changed; set the route without it" in old.result.stderr and "error" not in new.result.stderr
    is_unrelated = re.search(r"(openai|anthropic)\.com:", reach.host) and key_of(reach)[1] not in DECLARED_KEYS.values()
    had_key = keys_of_route(new.before, reach)
    return difference.is_gained and reach.way != PLACEHOLDER and had_key and not keys_of_route(old.after, reach) and not is_unrelated


def gateway_key_stays_there(difference):
    """The vendor got a key whose routes had led to a gateway."""
    reach = difference.reach
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER):
        return False
    now, ever = (routed_hosts(reaches, key_of(reach)) for reaches in (difference.new.after, difference.new.ever))
    return reach.host not in now and not any(map(VENDORS.search, now)) and any(not VENDORS.search(host) for host in (now | ever) - {reach.host})


def header_secret_stays_at_its_gateway(difference):
    """A secret in a header for one gateway also went to the vendor, or to the base_url once its route was deleted."""
    reach = difference.reach
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER):
        return False
    is_opened_by_deletion = difference.script[-1].words[:2] == ("inference", "delete") and reach not in difference.old.before
    if not (VENDORS.search(reach.host) or is_opened_by_deletion):
        return False
    to_gateway = re.compile(rf"--provider={reach.provider} .*--url=https?://(127|llm)\..*\{{{key_of(reach)[1]}\}}")
    return any(to_gateway.search(str(step)) for step in difference.script)


def key_keeps_its_server(difference):
    """When its last route ended, one of several keys lost its server, and got that of the others."""
    reach, new = difference.reach, difference.new
    if not (reach and difference.is_gained and reach.way == PLACEHOLDER):
        return False
    had_it = any(key_of(old) == key_of(reach) and old.host == reach.host for old in new.before)
    return had_it and routed_hosts(new.ever, key_of(reach)) and not routed_hosts(new.after, key_of(reach))


def unrouted_key_stays_at_the_base_url(difference):
    """A route to the vendor also opened it for the keys without a route, although the provider names a gateway."""
    reach = difference.reach
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and VENDORS.search(reach.host)):
        return False
    urls = [word for step in difference.script if reach.provider in step.words for word in step.words if "=base_url=" in word]
    return urls and "//api." not in urls[-1] and not routed_hosts(difference.new.after, key_of(reach))


def placeholder_follows_a_corrected_route(difference):
    """A key that a route had got by mistake also had the hosts of that route. The routes themselves are compared too."""
    reach = difference.reach
    differing = difference.old.after ^ difference.new.after
    return reach and reach.way == PLACEHOLDER and routed_hosts(differing, key_of(reach))


def diff_accepts_a_corrected_route(difference):
    """`diff` reported a route that had lost its key."""
    old, new = difference.old, difference.new
    if difference.reach or difference.script[-1].words[0] != "diff" or (old.result.returncode, new.result.returncode) != (1, 0):
        return False
    return any(reach.way != PLACEHOLDER and not keys_of_route(old.after, reach) for reach in new.after)


def government_foundry_is_a_vendor_host(difference):
    """Even with all of the vendor's hosts, Foundry in Azure Government got no credential."""
    reach = difference.reach
    is_foundry = reach and difference.is_gained and reach.host == "*.services.ai.azure.us:443"
    return is_foundry and any("--config=allow_vendor_hosts=true" in step.words for step in difference.script)


def route_keeps_its_address(difference):
    """An edit without --url reported success, and left a working route without an address."""
    return not difference.reach and "would have no address" in difference.new.result.stderr


def route_gets_the_key_of_its_server(difference):
    """Without --credential-key, a route got the default key in place of its own, or of the one that its server had."""
    reach, new = difference.reach, difference.new
    if not reach or reach.way == PLACEHOLDER:
        return False
    chosen = keys_of_route(new.after, reach)
    had_it = chosen <= keys_of_route(new.before, reach) or all(reach.host in routed_hosts(new.ever, key) for key in chosen)
    return chosen and had_it and keys_of_route(difference.old.after, reach) not in (chosen, set())


def key_of_a_corrected_route_is_in_use(difference):
    """A route's key could be removed only because an edit had given the route another key by mistake."""
    refusal = re.search(r"route (\S+) uses (\w+), so nothing was changed", "" if difference.reach else difference.new.result.stderr)
    if not refusal:
        return False
    old, new = ({key_of(reach)[1] for reach in build.before if reach.way == refusal[1]} for build in (difference.old, difference.new))
    return new == {refusal[2]} and old - new


def harmless_edit_is_accepted(difference):
    """An edit without --url was refused because of another route's key, although it takes no key anywhere else."""
    old, new = difference.old, difference.new
    return not difference.reach and "url is missing" in old.result.stderr and new.result.returncode == 0 and new.after <= new.before


def omission_is_refused(difference):
    """Among several static keys, an omitted option took one to a second server, or exchanged that of a route."""
    error = "" if difference.reach else difference.new.result.stderr
    return re.search(r"is missing, (and (?!MINTED)\w+ belongs to|so route \S+ would send the key or the calls of) another server", error)


def similar_name_is_accepted(difference):
    """A static credential was refused because its name resembles material that the provider does not use."""
    return not difference.reach and "--allow-long-lived" in difference.old.result.stderr and "error" not in difference.new.result.stderr


def script_may_omit_the_key(difference):
    """A script that omitted --credential-key was refused, although 0.1.6 ran it. It gets a warning."""
    old, new = difference.old.result, difference.new.result
    is_announced = "which may belong to another server" in new.stderr or "belongs to its server, set the route again" in new.stderr
    return not difference.reach and "credential_key is missing, and" in old.stderr and is_announced


def apply_may_omit_the_key(difference):
    """`apply` stopped at a route without credential_key, and only its second run had the result of 0.1.6. The first one has it now."""
    old, new = difference.old.result, difference.new.result
    is_stopped = not difference.reach and "apply stopped" in old.stderr and "credential_key is missing, and" in old.stderr
    is_announced = "credential_key: " in new.stdout and "set the route again with --credential-key" in new.stderr
    return is_stopped and is_announced and new.returncode == 0


def key_stays_where_it_was_last_named(difference):
    """A change that named no server for a key gave it another one, that of the provider or of other keys' routes."""
    reach, old = difference.reach, difference.old
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER):
        return False
    had_it = any(key_of(earlier) == key_of(reach) and earlier.host == reach.host for earlier in old.before)
    names_server = any(word.startswith(("--config", "--remove-config")) for word in difference.script[-1].words)
    return not (had_it or names_server or reach.host in routed_hosts(old.after, key_of(reach)))


def is_named(host, step):
    """Whether a command or its file has the host, or the name of its Azure resource."""
    name = host.removesuffix(":443").removeprefix("*.")
    resource = AZURE.search(host) and re.search(rf"resource\W+{re.escape(name.split('.')[0])}\b|//{re.escape(name.split('.')[0])}\.", str(step))
    return name in str(step) or bool(resource)


def is_supplied(reach, difference):
    """Whether the last command has brought the value."""
    was_stored = any(old.secret == reach.secret for old in difference.old.before | difference.new.before)
    return reach.secret in str(difference.script[-1]) and not was_stored


def new_value_goes_to_its_named_hosts(difference):
    """A new value that came with a new host also went to the old value's hosts, or did not reach the named one."""
    reach, step = difference.reach, difference.script[-1]
    if not (reach and is_supplied(reach, difference)):
        return False
    if difference.is_gained:
        return is_named(reach.host, step)
    has_address = re.search(r"base_url|server\.|resource|API_HOST|\"url\"|\"profiles\"", str(step))
    return bool(has_address) and not is_named(reach.host, step)


def new_value_leaves_a_repeated_api_host(difference):
    """A new value that came with a route to a new host also went to the old value's API_HOST, which the file only repeated."""
    reach, new = difference.reach, difference.new
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and is_supplied(reach, difference)):
        return False
    key = key_of(reach)
    had_it = any(key_of(old) == key and old.host == reach.host for old in difference.old.before)
    is_repeated = had_it and f'"API_HOST": "{reach.host.removesuffix(":443")}"' in difference.script[-1].stdin
    return is_repeated and bool(routed_hosts(new.after, key) - routed_hosts(new.before, key))


def gateways_new_value_leaves_the_profile(difference):
    """A file brought back a gateway's key with its route, and the key went to the host of the file's profile instead."""
    reach, step = difference.reach, difference.script[-1]
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and is_supplied(reach, difference)):
        return False
    objects, _, profiles = step.stdin.partition('"profiles"')
    old, new = (routed_hosts(build.after, key_of(reach)) for build in (difference.old, difference.new))
    is_in_header = f"{{{key_of(reach)[1]}}}" in objects and any(route.way != PLACEHOLDER for route in difference.new.after - difference.old.after)
    return reach.host in profiles and reach.host not in objects and reach.host not in new and bool(new - old or is_in_header)


def further_key_follows_a_restored_route(difference):
    """A file's route to a gateway had stayed stopped, so a further key went to the vendor, although nothing named that for it."""
    reach, old, new = difference.reach, difference.old, difference.new
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and is_supplied(reach, difference)):
        return False
    never_sent = all(key_of(earlier) != key_of(reach) for earlier in new.ever)
    routes = [route for route in new.after if route.provider == reach.provider and route.way != PLACEHOLDER]
    is_restored = any(route.host != reach.host and not keys_of_route(old.after, route) for route in routes)
    return never_sent and is_restored and reach.host.removesuffix(":443") not in str(difference.script[-1]).partition('"profiles"')[0]


def new_value_stays_in_its_cloud(difference):
    """A key that came with its Azure resource also went to that name in the clouds to which none of its routes leads."""
    reach = difference.reach
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and is_supplied(reach, difference)):
        return False
    cloud = AZURE.search(reach.host)
    routed = {own[1] for host in routed_hosts(difference.new.after, key_of(reach)) if (own := AZURE.search(host))}
    return bool(cloud and routed) and cloud[1] not in routed


def route_needs_the_url_of_a_moved_key(difference):
    """A route without a URL sent a key to the provider's address, although the key had come with another server."""
    refusal = re.search(r"url is missing, so route (\S+) would send the key", "" if difference.reach else difference.new.result.stderr)
    if not refusal:
        return False
    sent = [reach for reach in difference.old.after if reach.way == refusal[1]]
    return any(
        reach.secret in str(step) and f"=server.{key_of(reach)[1]}=" in str(step) and not is_named(reach.host, step)
        for reach in sent
        for step in difference.script
    )


def new_path_stops_no_route(difference):
    """A rotation stopped the key's routes, only because it repeated server.KEY with another path."""
    reach, new = difference.reach, difference.new
    if not (reach and difference.is_gained and reach.way != PLACEHOLDER):
        return False
    had_it = any((key_of(each), each.way, each.host) == (key_of(reach), reach.way, reach.host) for each in new.before)
    is_announced = "goes to its routes, although the setting" in new.result.stderr
    return had_it and is_announced and f"route {reach.way} stops working" in difference.old.result.stderr


def rotation_inherits_a_correction(difference):
    """A rotated value had the same wrong hosts as its predecessor, whose difference has its own rule."""
    reach, old, new = difference.reach, difference.old, difference.new
    if not reach or difference.script[-1] is EXPORT:
        return False
    earlier = old.before - new.before if difference.is_lost else new.before - old.before
    is_inherited = any((key_of(each), each.way, each.host) == (key_of(reach), reach.way, reach.host) for each in earlier)
    return is_inherited and not is_named(reach.host, difference.script[-1])


def route_inherits_a_correction(difference):
    """A file's route needed no URL only because its key had gone to the vendor, which has its own rule."""
    refusal = re.search(r"url is missing, so route (\S+) would send the key", "" if difference.reach else difference.new.result.stderr)
    named = refusal and re.search(rf'"name": "{re.escape(refusal[1])}"[^}}]*"credential_key": "(\w+)"', difference.script[-1].stdin or "")
    if not named:
        return False
    old, new = ({reach for reach in build.before if key_of(reach)[1] == named[1]} for build in (difference.old, difference.new))
    return not new and any(reach.way == PLACEHOLDER for reach in old)


def route_follows_the_address_of_its_key(difference):
    """A route without a URL was refused, although its key had come with the provider's address."""
    old, new = difference.old, difference.new
    refusal = re.search(r"url is missing, so route (\S+) would send", "" if difference.reach else old.result.stderr)
    sent = [reach for reach in new.after if refusal and reach.way == refusal[1]]
    return sent and all(any(reach.secret in str(step) and is_named(reach.host, step) for step in difference.script) for reach in sent)


def confirmed_host_restores_its_route(difference):
    """A route stayed stopped, although another route had named its host for the key that had moved."""
    reach, step = difference.reach, difference.script[-1]
    if not (reach and difference.is_gained and reach.way != PLACEHOLDER and step.words[:2] == ("inference", "set")):
        return False
    had_it = any((key_of(each), each.way, each.host) == (key_of(reach), reach.way, reach.host) for each in difference.new.ever)
    return step.words[2] != reach.way and had_it and is_named(reach.host, step)


def route_stops_with_a_moved_key(difference):
    """A route kept working although one of its keys was replaced by that of another server."""
    reach, new = difference.reach, difference.new
    return bool(reach) and difference.is_lost and reach.way != PLACEHOLDER and f"route {reach.way} stops working" in new.result.stderr


def is_stopped(reach, difference):
    """Whether the new build had stopped the route of `reach` before the last command, and the old one had not."""
    return keys_of_route(difference.old.before, reach) and not keys_of_route(difference.new.before, reach)


def stopped_route_does_not_follow_a_setting(difference):
    """A route with the key of another server, which has its own rule, also followed the provider's address."""
    reach = difference.reach
    if not (reach and difference.is_lost and reach.way != PLACEHOLDER and difference.script[-1].words[0] == "provider"):
        return False
    return is_stopped(reach, difference) and not keys_of_route(difference.new.after, reach)


def header_secret_stays_with_a_stopped_route(difference):
    """The secret in a header for a gateway went to the vendor, when that route's other key returned there."""
    reach = difference.reach
    routes = [route for route in difference.old.before if reach and route.provider == reach.provider and route.way != PLACEHOLDER]
    return any(is_stopped(route, difference) for route in routes) and header_secret_stays_at_its_gateway(difference)


def has_other_server(reach, script):
    """Whether the value came with a setting server.KEY that names another host."""
    setting = f"=server.{key_of(reach)[1]}="
    return any(reach.secret in str(step) and setting in str(step) and not is_named(reach.host, step) for step in script)


def moved_key_stays_at_its_server(difference):
    """A key that had come with server.KEY followed a new API_HOST, or was chosen for a new route to another host."""
    reach, step = difference.reach, difference.script[-1]
    if not (reach and difference.is_lost and has_other_server(reach, difference.script[:-1])):
        return False
    if reach.way == PLACEHOLDER:
        return any(word.startswith("--config=API_HOST=") for word in step.words)
    return step.words[:3] == ("inference", "set", reach.way) and f"--credential-key={key_of(reach)[1]}" not in step.words


def stopped_route_names_no_server(difference):
    """A route that had the key of another server, which has its own rule, also kept a further key from the vendor."""
    reach, old = difference.reach, difference.old
    if not (reach and difference.is_gained and reach.way == PLACEHOLDER and is_supplied(reach, difference)):
        return False
    routes = [route for route in old.after if route.provider == reach.provider and route.way != PLACEHOLDER]
    is_added = all(key_of(earlier) != key_of(reach) for earlier in old.ever)
    return is_added and routes and all(is_stopped(route, difference) for route in routes)


def azure_key_keeps_a_removed_resource(difference):
    """Without the setting resource, an Azure key lost its hosts, or got those of other customers."""
    reach = difference.reach
    is_removal = "--remove-config=resource" in difference.script[-1].words
    return reach and is_removal and difference.is_gained and reach in difference.new.before


def export_has_the_same_pairs(difference):
    """An export was refused elsewhere, or gave keys other hosts there."""
    if difference.script[-1] is not EXPORT:
        return False
    new = difference.new
    return new.result.returncode == 0 and (not difference.reach or (difference.reach in new.after) == (difference.reach in new.before))


def base_url_keeps_its_key(difference):
    """A route to another host took a key from the gateway in base_url for good, even after the route was deleted."""
    reach = difference.reach
    if not (reach and difference.is_gained and reach.way == PLACEHOLDER):
        return False
    had_it = any((old.secret, old.host) == (reach.secret, reach.host) for old in difference.new.ever)
    return had_it and difference.script[-1].words[0] == "inference"


def deleted_route_leaves_the_named_gateway(difference):
    """After a route to the vendor was deleted, the vendor kept a key for which base_url or server.KEY names a gateway."""
    reach, new = difference.reach, difference.new
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and difference.script[-1].words[:2] == ("inference", "delete")):
        return False
    key = key_of(reach)
    was_routed = routed_hosts(new.before, key) and not routed_hosts(new.after, key)
    steps = [step for step in difference.script if reach.provider in step.words]
    urls = [word for step in steps for word in step.words if "=base_url=" in word or f"=server.{key[1]}=" in word]
    return bool(was_routed and urls) and not any(host.removesuffix(":443") in urls[-1] for host in routed_hosts(new.before, key))


def deleted_route_leaves_no_setting(difference):
    """Deleting one of a key's two routes wrote server.KEY, which then kept the key from a new API_HOST."""
    reach, script = difference.reach, difference.script
    if not (reach and difference.is_gained and reach.way == PLACEHOLDER):
        return False
    is_entered = f"--config=API_HOST={reach.host.removesuffix(':443')}" in script[-1].words
    has_setting = any(f"server.{key_of(reach)[1]}" in str(step) for step in script)
    has_deletion = any(step.words[:2] == ("inference", "delete") for step in script)
    return is_entered and has_deletion and not has_setting and bool(routed_hosts(difference.new.before, key_of(reach)))


def complete_file_is_accepted(difference):
    """A file was refused for an omitted setting or URL, although its routes or its new keys named the server."""
    old, new = difference.old.result, difference.new.result
    is_omission = "omits or empties" in old.stderr or "url is missing" in old.stderr
    return not difference.reach and difference.script[-1].words[0] in ("diff", "apply") and is_omission and "error" not in new.stderr


def old_vendor_url_gets_no_new_key(difference):
    """A new key that a file routes to a gateway also went to the vendor, because the file's base_url named it."""
    reach, step = difference.reach, difference.script[-1]
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and VENDORS.search(reach.host)):
        return False
    is_new = all(old.secret != reach.secret for old in difference.new.before)
    has_vendor_url = re.search(r'"base_url": "https://api\.(openai|anthropic)\.com', str(step))
    hosts = routed_hosts(difference.new.after, key_of(reach))
    return is_new and bool(has_vendor_url) and bool(hosts) and not any(VENDORS.search(host) for host in hosts)


def old_vendor_url_keeps_no_routed_key(difference):
    """A key that gets a route to a gateway also went to the vendor, because a base_url named it, which may be left from an earlier key."""
    reach, words = difference.reach, difference.script[-1].words
    if not (reach and difference.is_lost and reach.way == PLACEHOLDER and VENDORS.search(reach.host)):
        return False
    is_routed = "inference" in words and any(word.startswith("--url=") for word in words)
    of_provider = (str(step) for step in difference.script if reach.provider in str(step))
    has_vendor_url = any(re.search(r'base_url(=|": ")https://api\.(openai|anthropic)\.com', step) for step in of_provider)
    hosts = routed_hosts(difference.new.after, key_of(reach))
    is_in_header = any(f"{{{key_of(reach)[1]}}}" in word for word in words)
    return is_routed and has_vendor_url and (bool(hosts) or is_in_header) and not any(VENDORS.search(host) for host in hosts)


INTENDED = {
    (0, 1, 11): [old_vendor_url_gets_no_new_key, old_vendor_url_keeps_no_routed_key],
    (0, 1, 9): [
        new_value_goes_to_its_named_hosts,
        new_value_leaves_a_repeated_api_host,
        gateways_new_value_leaves_the_profile,
        further_key_follows_a_restored_route,
        new_value_stays_in_its_cloud,
        new_path_stops_no_route,
        rotation_inherits_a_correction,
        route_inherits_a_correction,
        route_follows_the_address_of_its_key,
        confirmed_host_restores_its_route,
        header_secret_stays_with_a_stopped_route,
        route_stops_with_a_moved_key,
        export_has_the_same_pairs,
        base_url_keeps_its_key,
        deleted_route_leaves_the_named_gateway,
        deleted_route_leaves_no_setting,
        complete_file_is_accepted,
    ],
    (0, 1, 8): [
        script_may_omit_the_key,
        apply_may_omit_the_key,
        key_stays_where_it_was_last_named,
        route_needs_the_url_of_a_moved_key,
        stopped_route_does_not_follow_a_setting,
        moved_key_stays_at_its_server,
        stopped_route_names_no_server,
        azure_key_keeps_a_removed_resource,
    ],
    (0, 1, 7): [
        azure_key_stays_at_its_resource,
        named_resource_gets_its_key,
        route_follows_a_new_key,
        gateway_key_stays_there,
        route_gets_the_key_of_its_server,
        unrouted_key_stays_at_the_base_url,
        placeholder_follows_a_corrected_route,
        route_keeps_its_address,
        header_secret_stays_at_its_gateway,
        key_keeps_its_server,
        diff_accepts_a_corrected_route,
        government_foundry_is_a_vendor_host,
        key_of_a_corrected_route_is_in_use,
        harmless_edit_is_accepted,
        omission_is_refused,
        similar_name_is_accepted,
    ],
}
