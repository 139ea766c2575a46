"""A wall clock of its own for a node and its managed datastore, which a test can step while they run."""

import struct
import subprocess

from tests.kit.nodes import Node

# It makes the system call itself, because allocators read the clock before dlsym can be used.
SOURCE = """
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
static volatile long *offset_s;
__attribute__((constructor)) static void map(void) {
    int fd = open(OFFSET_FILE, O_RDONLY);
    if (fd >= 0) offset_s = mmap(0, sizeof(long), PROT_READ, MAP_SHARED, fd, 0), close(fd);
}
int clock_gettime(clockid_t id, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, id, now);
    if (offset_s && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) now->tv_sec += *offset_s;
    return result;
}
int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec, now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}
time_t time(time_t *now) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    return now ? *now = exact.tv_sec : exact.tv_sec;
}
"""


def give_own_clock(node: Node) -> None:
    """To be called before the node starts."""
    offset, library = node.directory / "clock-offset", node.directory / "clock.so"
    offset.write_bytes(bytes(8))
    command = ["gcc", "-shared", "-fPIC", "-O1", f'-DOFFSET_FILE="{offset}"', "-x", "c", "-", "-o", str(library)]
    subprocess.run(command, input=SOURCE.encode(), check=True)
    node.environ["LD_PRELOAD"] = str(library)


def has_own_clock(node: Node) -> bool:
    return (node.directory / "clock-offset").exists()


def set_clock(node: Node, offset_s: int) -> None:
    with (node.directory / "clock-offset").open("r+b") as file:
        file.write(struct.pack("q", offset_s))
