"""Measures three replicas that are large, busy and faulted at once.

    PYTHONPATH=benches unshare --net python3 -m large PROGRAM… --users 100000 --active 0.1 --fault issuer-503

Each program gets a cluster of its own with one connector. The run imports the users, measures the idle and the busy cluster, and then
injects each fault under load. It fails if a read gets a wrong token, or if two requests for one grant overlap. Needs root.

With --sandboxes, two shared agents serve that many sandboxes too, while their login expires, and a replica is lost or short of CPU time.
With --chart, the replicas have TLS and scheduled backups, and the run fails if one of them exceeds the chart's memory limit.
"""

import argparse
import asyncio
import gc
import resource
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from pathlib import Path

from .cluster import Cluster
from .faults import FAULTS, upgrade
from .fleet import Fleet
from .http import request
from .issuer import REFRESH_TOKEN_BYTES, Issuer
from .site import Site

ISSUER_PORT = 27099
IDLE_SECONDS = 30
CHART_MEMORY_MIB = 1024
SCRAPES_PER_SECOND = 0.2
# One idle user in this many comes back each second.
USERS_PER_FIRST_READ = 10_000


async def scrape(cluster: Cluster, n: int) -> None:
    replica = cluster.replicas[n % len(cluster.replicas)]
    if replica.is_serving:
        await asyncio.gather(request(replica.admin, "/metrics"), return_exceptions=True)


async def measure_fleet(site: Site, fleet: Fleet, args: argparse.Namespace) -> None:
    periods: dict[str, Callable[[], Awaitable[dict[str, float]]]] = {
        "first calls": lambda: fleet.start(args.sandboxes, args.idle_sandboxes),
        "login expires": fleet.expire_login,
        "replica frozen": lambda: fleet.freeze_replica(max(1, args.sandboxes // 10)),
        "replica starved": fleet.starve_replica,
    }
    for period, run_period in periods.items():
        async with site.measure(period):
            for name, value in (await run_period()).items():
                site.note(f"{period}: {name}", value)


async def measure(site: Site, fleet: Fleet | None, args: argparse.Namespace) -> None:
    async with site.measure("import"):
        await site.import_users(range(site.users))

    # The replicas write the imported users to their stores in the background.
    await asyncio.sleep(IDLE_SECONDS)
    async with site.measure("idle"):
        await asyncio.sleep(IDLE_SECONDS)

    readers, active = site.readers, site.issuer.active
    readers.spawn(readers.at_rate(active / args.every, lambda n: readers.read(n % active)))
    readers.spawn(readers.at_rate(max(2, site.users / USERS_PER_FIRST_READ), readers.read_idle_user))
    readers.spawn(readers.at_rate(SCRAPES_PER_SECOND, lambda n: scrape(site.cluster, n)))
    async with site.measure("first tokens"):
        await asyncio.sleep(args.every)

    # No token is due in the first half of its lifetime.
    await asyncio.sleep(args.lifetime / 2)
    async with site.measure("busy"):
        await asyncio.sleep(args.every)

    if fleet:
        await measure_fleet(site, fleet, args)
    for name in args.fault:
        await site.cluster.healthy_leader()
        await FAULTS[name](site, name)
        if fleet:
            site.note(f"after {name}: seconds for which a deleted sandbox can call", await fleet.seconds_to_cut_off())
    if args.upgrade_to:
        await upgrade(args.upgrade_to.resolve(), site, fleet)
    site.note("wrong tokens", readers.wrong_tokens)
    site.note("overlapping requests", site.issuer.overlaps.value)


def run(program: Path, args: argparse.Namespace) -> dict[str, float]:
    # Each fault may import a tenth more users.
    users = args.users + args.users // 10 * len(args.fault)
    issuer = Issuer(users, max(1, int(args.users * args.active)), args.lifetime, ISSUER_PORT, args.refresh_token_bytes)

    async def with_cluster(cluster: Cluster) -> dict[str, float]:
        if args.chart:
            cluster.use_chart_settings()
        site = await Site.start(cluster, issuer, args.users, args.fault_seconds)
        with ExitStack() as stack:
            await measure(site, stack.enter_context(closing(Fleet(cluster))) if args.sandboxes else None, args)
        return site.figures

    try:
        with (
            tempfile.TemporaryDirectory(dir=args.data) as directory,
            closing(Cluster(program.resolve(), Path(directory), args.serve_option)) as cluster,
        ):
            return asyncio.run(with_cluster(cluster))
    finally:
        issuer.process.kill()
        issuer.process.join()


def main() -> None:
    parser = argparse.ArgumentParser(prog="large", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, nargs="+", metavar="PROGRAM", help="such as this build and the previous release")
    parser.add_argument("--users", type=int, default=100_000)
    parser.add_argument("--active", type=float, default=0.1, help="the share of the users who are read regularly")
    parser.add_argument("--sandboxes", type=int, default=0, help="running sandboxes behind shared agents")
    parser.add_argument("--idle-sandboxes", type=int, default=0, help="further sandboxes that only wait for their expiry")
    parser.add_argument("--chart", action="store_true", help="use the Helm chart's TLS for the API, backups and memory limit")
    parser.add_argument("--fault", nargs="+", choices=FAULTS, default=[], metavar="FAULT", help=", ".join(FAULTS))
    parser.add_argument("--upgrade-to", type=Path, metavar="PROGRAM", help="a later release, which replaces the program after the faults")
    parser.add_argument("--fault-seconds", type=float, default=120, help="how long an outage or an absence lasts")
    parser.add_argument("--every", type=float, default=50, help="seconds between two reads of an active user")
    parser.add_argument("--lifetime", type=int, default=240, help="seconds for which a token is valid")
    parser.add_argument("--refresh-token-bytes", type=int, default=REFRESH_TOKEN_BYTES)
    parser.add_argument("--serve-option", action="append", default=[], help="for each replica, as --serve-option=--NAME=VALUE")
    parser.add_argument("--data", type=Path, default=Path("/var/tmp"), help="a directory on a real disk")
    args = parser.parse_args()

    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files_max, open_files_max))
    # Its pauses would look like slow reads.
    gc.disable()

    results = [run(program, args) for program in args.programs]
    print(f"\n{'':60}" + "".join(f"{program.name[-14:]:>15}" for program in args.programs))
    for name in dict.fromkeys(name for figures in results for name in figures):
        print(f"{name:60}" + "".join(f"{figures.get(name, float('nan')):15,.2f}" for figures in results))

    peak_mib = max(value for figures in results for name, value in figures.items() if name.endswith("peak MiB"))
    if args.chart and peak_mib > CHART_MEMORY_MIB:
        sys.exit(f"a replica has used {peak_mib:.0f} MiB, and the chart allows {CHART_MEMORY_MIB}")
    sys.exit(any(figures["wrong tokens"] or figures["overlapping requests"] for figures in results))


main()
