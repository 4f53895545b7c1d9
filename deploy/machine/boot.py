"""Boots systemd in a directory, runs a command there, and ends the machine. It needs a private mount namespace.

The machine runs in a user namespace, because a kubelet that is real root changes the host's sysctls.
"""

import argparse
import contextlib
import ctypes
import os
import signal
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

FIRST_ID, IDS = 1_000_000, 200_000
CLONE_NEWUSER = 0x10000000
PATH = "/opt/kubernetes/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
INIT = Path(__file__).with_name("init.sh")


def shift_owners(root: Path) -> None:
    """Gives the files to the machine's users."""
    shifted: set[int] = set()
    for path in [root, *(Path(d, name) for d, dirs, files in os.walk(root) for name in dirs + files)]:
        info = path.lstat()
        if info.st_ino in shifted:  # a hard link
            continue
        shifted.add(info.st_ino)
        os.lchown(path, FIRST_ID + info.st_uid % IDS, FIRST_ID + info.st_gid % IDS)
        if info.st_mode & (stat.S_ISUID | stat.S_ISGID):  # which chown clears
            path.chmod(stat.S_IMODE(info.st_mode))


def wait_until(what: str, done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not done():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting until {what}")
        time.sleep(0.2)


@contextlib.contextmanager
def own_cgroup() -> Iterator[Path]:
    """Creates a cgroup below this process's, whose limits therefore still apply. At the end it kills its processes."""
    mounts = [fields[1] for fields in map(str.split, Path("/proc/mounts").read_text().splitlines()) if fields[2] == "cgroup2"]
    if not mounts:
        sys.exit("the test machine needs a mounted cgroup2 hierarchy")
    current = Path("/proc/self/cgroup").read_text().split("0::/")[-1].strip()
    cgroup = Path(tempfile.mkdtemp(prefix="kvcluster-machine-", dir=Path(mounts[0], current)))
    try:
        cgroup.chmod(0o755)
        for name in ("", "cgroup.procs", "cgroup.threads", "cgroup.subtree_control"):
            os.chown(cgroup / name, FIRST_ID, FIRST_ID)
        yield cgroup
    finally:
        if "populated 1" in (cgroup / "cgroup.events").read_text():
            (cgroup / "cgroup.kill").write_text("1")
        wait_until(f"{cgroup} is empty", lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
        for directory, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(directory)


def start(root: Path, cgroup: Path) -> int:
    """Starts the parent of the machine's init, and returns its process ID."""
    script = INIT.read_text()
    pid = os.fork()
    if pid == 0:
        try:
            os.setsid()
            (cgroup / "cgroup.procs").write_text("0")
            if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER) != 0:
                raise OSError(ctypes.get_errno(), "create a user namespace")
            os.kill(os.getpid(), signal.SIGSTOP)  # until the IDs are mapped
            os.setgroups([])
            os.setgid(0)
            os.setuid(0)
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            command = ["unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child", "sh", "-ec", script, str(root)]
            os.execvpe("unshare", command, {"PATH": PATH})
        except OSError as error:
            print(f"cannot start the test machine: {error}", file=sys.stderr)
        finally:
            os._exit(1)
    if not os.WIFSTOPPED(os.waitpid(pid, os.WUNTRACED)[1]):
        sys.exit(1)
    for name in ("uid_map", "gid_map"):
        Path(f"/proc/{pid}/{name}").write_text(f"0 {FIRST_ID} {IDS}")
    os.kill(pid, signal.SIGCONT)
    return pid


def await_init(parent: int, root: Path) -> str:
    """Returns the process ID of systemd, once it accepts commands."""

    def init() -> str:
        if os.waitpid(parent, os.WNOHANG)[0] != 0:
            sys.exit("the test machine ended while it booted")
        return subprocess.run(["ps", "-o", "pid=", "--ppid", str(parent)], capture_output=True, text=True, check=False).stdout.strip()

    wait_until(f"systemd runs in {root}", lambda: (pid := init()) != "" and Path(f"/proc/{pid}/root/run/dbus/system_bus_socket").exists()
               and Path(f"/proc/{pid}/root").samefile(root))
    return init()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path)
    parser.add_argument("--share", nargs=2, action="append", default=[], metavar=("DIRECTORY", "AT"), help="mount a directory read-only")
    parser.add_argument("command", nargs="+")
    args = parser.parse_args()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit(1))  # so that the cgroup is removed
    for unit in ("systemd-sysctl", "systemd-modules-load", "systemd-binfmt"):
        (args.root / f"etc/systemd/system/{unit}.service").symlink_to(os.devnull)
    shift_owners(args.root)
    for source, at in args.share:
        subprocess.run(["mount", "--bind", "-o", "ro", source, args.root / at], check=True)
    with own_cgroup() as cgroup:
        init = await_init(start(args.root, cgroup), args.root)
        print(f"the machine runs, with process {init} as its init", flush=True)
        (cgroup / "command").mkdir()
        enter = ["nsenter", "--target", init, "--user", "--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup"]
        join = ["sh", "-c", 'echo 0 >"$0" && exec "$@"', str(cgroup / "command/cgroup.procs")]
        return subprocess.run(join + enter + args.command, env={"PATH": PATH, "HOME": "/root"}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
