"""Followers first connect to each other in an election. This test has a cluster of its own, in which none has taken place."""

import time

import work


def test_a_killed_leader_is_replaced_while_all_name_servers_are_down(site):
    leader = site.leader()
    # A follower looks up all members within ten seconds of their joining.
    time.sleep(12)

    with site.dns.hanging():
        site.kill(leader)
        work.arrives(lambda: site.call("--deadline=3s", "sandbox", "create", work.unique_name()).returncode == 0, 30)
