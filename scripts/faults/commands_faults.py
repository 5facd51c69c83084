"""The faults of commands.py, in rounds; stops in order have rounds of their own, so that no kill can excuse what they cost."""

import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM

from commands_load import Load
from commands_record import LEASE_LEFT_S, Fault
from commands_world import LEFT_ALONE_S, Host, Process, Stuck, World, send, until

# A fault is what is done, and to whom: the node or worker itself, its guard, both, one command, or all of these.
STOPS = ["stop-itself", "stop-all"]
OF_CLUSTERS = ["kill-itself", "kill-guard", "kill-both", "kill-all", "freeze-itself", "freeze-guard", "freeze-both", "freeze-all"]
OF_HOSTS = [*OF_CLUSTERS, "kill-command", "freeze-command"]

# How long the dead stay dead and the frozen frozen: for less than a lease, about as long, and longer.
AWAY_S = [(0.0, 1.5), (2.0, 3.5), (3.5, 5.0)]

# The calm before a round.
CALM_S = (1.0, 1.5)

# The newest jobs, among which a command is looked for.
RECENT_JOBS_MAX = 200


class Faults:
    """Deals faults from shuffled decks, so that a short run has as many kinds as fit into it."""

    def __init__(self, world: World, load: Load, seed: int, names: list[str]) -> None:
        self.world, self.load, self.names, self.dice = world, load, names, random.Random(seed)

    def rounds(self) -> Iterator[list[Fault]]:
        """Does one round for each item that is asked for; the cluster is whole after each."""
        for plan in self.plans():
            plan = [(name, hosts) for name, hosts in plan if name]
            if not plan:
                continue
            time.sleep(self.dice.uniform(*CALM_S))
            with ThreadPoolExecutor(len(plan)) as pool:
                begun = [pool.submit(self.do, *it, self.dice.uniform(*self.dice.choice(AWAY_S))) for it in plan]
            faults = [fault for it in begun for fault in it.result()]
            registered = self.world.wait_whole()
            for fault in faults:
                fault.ended = time.time()
                if fault.name in ("kill-both", "kill-all"):
                    fault.dead_until = registered[fault.worker]
            yield faults

    def plans(self) -> Iterator[list[tuple[str, list[Host]]]]:
        nodes, workers = self.world.node_hosts, self.world.workers
        of_hosts, of_clusters, stops, full_stops = map(self.deck, (OF_HOSTS, OF_CLUSTERS, STOPS, STOPS))

        def some(count: int) -> list[Host]:
            return [*self.dice.sample(nodes, count), self.dice.choice(workers)]

        minority = len(nodes) // 2
        while True:
            yield [(next(of_hosts), [host]) for host in some(minority + 1)]
            yield [(next(full_stops), nodes)]
            yield [(next(of_hosts), [host]) for host in some(minority)]
            yield [(next(stops), [host]) for host in some(minority)]
            yield [(next(of_clusters), self.dice.choice([nodes, self.world.hosts]))]
            yield [(next(of_hosts), [host]) for host in some(minority)]

    def deck(self, names: list[str]) -> Iterator[str]:
        names = [it for it in names if it in self.names] or [""]
        while True:
            yield from self.dice.sample(names, len(names))

    def do(self, name: str, hosts: list[Host], away: float) -> list[Fault]:
        verb, whom = name.split("-")
        fence, targets = self.command_of(hosts[0]) if whom == "command" else (None, aim(whom, hosts))
        if not targets:
            return []
        faults = [Fault(name, host.name, time.time(), fence=fence) for host in hosts]
        if verb == "stop":
            return self.stop(hosts, targets, faults, whom)
        # Those who are to be killed are frozen first, so that none of them sees another one die.
        send(SIGSTOP, targets)
        while whom == "all" and (newborn := [it for it in aim(whom, hosts) if it not in targets]):
            send(SIGSTOP, newborn)
            targets += newborn
        if verb == "kill":
            send(SIGKILL, targets)
            until("the killed are gone", lambda: not any(it.lives() for it in targets))
            time.sleep(away)
            revive(hosts, has_died=whom not in ("guard", "command"))
        else:
            time.sleep(away)
            send(SIGCONT, targets)
            for fault in faults:
                fault.frozen_until = time.time() if whom in ("both", "all") else None
        return faults

    def stop(self, hosts: list[Host], targets: list[Process], faults: list[Fault], whom: str) -> list[Fault]:
        began = faults[0].began
        send(SIGTERM, targets)
        until("a stop ends", lambda: any(host.has_ended() for host in hosts))
        lease_ends = time.time() + LEASE_LEFT_S
        wait_stopped(hosts)
        for host, fault in zip(hosts, faults):
            fault.cuts_at = began if whom == "all" else min(began + LEFT_ALONE_S, lease_ends)
            host.start()
        if hosts == self.world.node_hosts:
            # The workers outside stay, and their jobs must not pay for this stop either.
            faults += [Fault("no-cluster", it.name, began, cuts_at=lease_ends) for it in self.world.workers]
        return faults

    def command_of(self, host: Host) -> tuple[int | None, list[Process]]:
        """Finds the shell of a command that runs, and its fence."""
        below = {it.pid: it for it in host.below()}
        for name in list(self.load.jobs)[-RECENT_JOBS_MAX:]:
            for sign in self.load.signs(name)[-2:]:
                if sign.what == "shell" and sign.pid in below:
                    return sign.fence, [below[sign.pid]]
        return None, []


def aim(whom: str, hosts: list[Host]) -> list[Process]:
    parts = {"itself": [Host.itself], "guard": [Host.guard], "both": [Host.itself, Host.guard], "all": [Host.itself, Host.below]}
    return [process for host in hosts for part in parts[whom] for process in part(host)]


def revive(hosts: list[Host], has_died: bool) -> None:
    """Starts what has ended. A node outlives its guard; a `worker --exec` may end with it."""
    for host in hosts:
        if has_died or host.name.startswith("exec-"):
            until(f"{host.name} ends or goes on", lambda: host.has_ended() or (not has_died and host.guard()))
            if host.has_ended():
                host.start()


def wait_stopped(hosts: list[Host]) -> None:
    for host in hosts:
        until(f"{host.name} stops", host.has_ended)
        if host.child.returncode != 0:
            raise Stuck(f"{host.name} was stopped in order, and ended with code {host.child.returncode}")
