"""The faults of disasters.py that destroy something. Each gets a machine that is switched off."""

import copy

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.log.stored_state import record_in

from .disk import flipped
from .store_commands import Keys


def replica_disks(machine):
    return {name: disk for name, disk in machine.disks.items() if "entries" in disk.logs}


def new_disk(run, machine):
    machine.disks, machine.store.keys = {}, Keys()


def _new_data_dir(run, machine):
    """Keys without a position would be foreign then."""
    if all(record_in(machine.store.keys.values.get(RESERVED + name.encode())) for name in replica_disks(machine)):
        machine.disks = {}


def empty_datastore(run, machine):
    machine.store.keys = Keys()


def _older_datastore(run, machine):
    keys = copy.deepcopy(run.rng.choice(run.copies[machine])[0])
    if any(one.logs["entries"].last for one in replica_disks(machine).values()):
        machine.store.keys = keys


def _older_machine(run, machine):
    machine.store.keys, disks = copy.deepcopy(run.rng.choice(run.copies[machine]))
    machine.restore(disks)


def lost_position(run, machine):
    for name, disk in replica_disks(machine).items():
        if disk.logs["entries"].last:
            machine.store.keys.delete(RESERVED + name.encode())


def _flipped_position(run, machine):
    values = machine.store.keys.values
    for name, disk in replica_disks(machine).items():
        if disk.logs["entries"].last and (key := RESERVED + name.encode()) in values:
            values[key] = flipped(values[key], run.rng)


def _power_failure(run, machine):
    """The datastore and each file lose what they wrote since the last copy, or not. A file may be zeroed."""
    rng, (keys, disks) = run.rng, copy.deepcopy(run.copies[machine][-1])
    machine.has_crashed = True
    if rng.random() < 0.6:
        machine.store.keys = keys
    for name, disk in replica_disks(machine).items():
        disk.table.reset(0)
        if rng.random() < 0.6 and name in disks and "entries" in disks[name].logs:
            disk.logs["entries"] = disks[name].logs["entries"]
        if rng.random() < 0.3 and "terms" in disk.files:
            disk.files["terms"] = rng.choice((bytes(9), disks[name].files.get("terms") if name in disks else None))


def flipped_entry(run, machine):
    for disk in replica_disks(machine).values():
        if items := disk.logs["entries"].items:
            at = max(len(items) - 1 - int(run.rng.expovariate(0.2)), 0)
            items[at] = flipped(items[at][0], run.rng), items[at][1]


def _damaged_file(run, machine):
    for disk in replica_disks(machine).values():
        name = run.rng.choice(("ballot", "terms", "entries"))
        if name == "entries":
            disk.logs[name].reset(0)
        elif disk.files.get(name):
            disk.files[name] = flipped(disk.files[name], run.rng) if run.rng.random() < 0.7 else None


DAMAGES = {
    "new_disk": new_disk,
    "new_data_dir": _new_data_dir,
    "empty_datastore": empty_datastore,
    "older_datastore": _older_datastore,
    "older_machine": _older_machine,
    "lost_position": lost_position,
    "flipped_position": _flipped_position,
    "power": _power_failure,
    "flipped_entry": flipped_entry,
    "damaged_file": _damaged_file,
}
