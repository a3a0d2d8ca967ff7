"""A loopback-only Kerberos realm: an MIT KDC, its principals, and a keytab for each principal."""

import ctypes.util
import os
import shutil
import struct
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

from .brokers import Missing, free_port, wait_for_port

NAME = "STRAND.TEST"
#: Installed by `make test-peers`.
INSTALLED = Path(sys.prefix) / ".krb5"
#: The principals, each with its extra `addprinc` options.
PRINCIPALS = {
    "kafka/localhost": "",
    "kafka/127.0.0.2": "",
    "kafka/elsewhere.test": "",
    "alice": "",
    "etl/host": "",
    "stranger": "",
    "brief": '-maxlife "4 seconds"',
}
MISSING = "no krb5kdc here: `make test-peers` installs it with micromamba"


def program(name: str) -> str:
    """Return the path of an MIT Kerberos program."""
    found = shutil.which(name, path=os.pathsep.join([f"{INSTALLED}/sbin", f"{INSTALLED}/bin", os.environ["PATH"]]))
    if found is None:
        raise Missing(MISSING)
    return found


@dataclass
class Realm:
    """The files of a realm, and its KDC."""

    directory: Path
    kdc: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables that confine a process to this realm, with an empty default ticket cache."""
        files = {"KRB5_CONFIG": "krb5.conf", "KRB5_KDC_PROFILE": "kdc.conf", "KRB5RCACHEDIR": ""}
        files |= {"KRB5CCNAME": "no-tickets", "KRB5_CLIENT_KTNAME": "no-keytab"}
        variables = {name: str(self.directory / file) for name, file in files.items()}
        if ctypes.util.find_library("gssapi_krb5") is None:
            variables["STRANDLINE_GSSAPI_LIBRARY"] = str(INSTALLED / "lib" / "libgssapi_krb5.so.2")
        return variables

    @property
    def java_option(self) -> str:
        """The JVM option that selects this realm's configuration."""
        return f"-Djava.security.krb5.conf={self.directory / 'krb5.conf'}"

    def keytab(self, principal: str) -> Path:
        """Return the keytab of a principal."""
        return self.directory / f"{principal.replace('/', '-')}.keytab"

    def jaas(self, principal: str) -> str:
        """Return a JAAS config that logs in with a principal's keytab."""
        options = f'useKeyTab=true storeKey=true keyTab="{self.keytab(principal)}" principal="{principal}@{NAME}"'
        return f"com.sun.security.auth.module.Krb5LoginModule required {options};"

    def run(self, name: str, *args: str | Path, stdin: str = "", check: bool = True) -> bool:
        """Run an MIT Kerberos program, and return whether it succeeded."""
        command, environment = [program(name), *map(str, args)], {**os.environ, **self.environment}
        ran = subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, check=False)
        assert ran.returncode == 0 or not check, f"{name} ended with {ran.returncode}:\n{ran.stdout}{ran.stderr}"
        return ran.returncode == 0

    def kinit(self, principal: str, cache: Path, *options: str) -> Path:
        """Obtain a ticket for a principal, store it in a ticket cache, and return the cache's path."""
        self.run("kinit", "-k", "-t", self.keytab(principal), "-c", cache, *options, principal)
        return cache

    def tickets_issued(self, principal: str) -> int:
        """Return the number of ticket-granting tickets that the KDC has issued to a principal."""
        return (self.directory / "kdc.log").read_text().count(f"{principal}@{NAME} for krbtgt/")

    def stop(self) -> None:
        """Kill the KDC."""
        if self.kdc is not None:
            self.kdc.kill()
            self.kdc.wait()


def skew(cache: Path, seconds: int) -> None:
    """Simulate clock skew for users of a ticket cache, by setting the time offset in the file's header."""
    data = cache.read_bytes()
    version, length = struct.unpack(">HH", data[:4])
    assert version == 0x0504
    cache.write_bytes(struct.pack(">HHHHii", version, 12, 1, 8, seconds, 0) + data[4 + length :])


def start_realm(directory: Path) -> Realm:
    """Create the realm in a new directory, and start its KDC."""
    kdc, port, realm = program("krb5kdc"), free_port(), Realm(directory)
    directory.mkdir(parents=True)
    (directory / "krb5.conf").write_text(f"""[libdefaults]
default_realm = {NAME}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
rdns = false
qualify_shortname = ""
udp_preference_limit = 1
[realms]
{NAME} = {{
  kdc = 127.0.0.1:{port}
}}
[domain_realm]
elsewhere.test = {NAME}
""")
    (directory / "kdc.conf").write_text(f"""[kdcdefaults]
kdc_listen = 127.0.0.1:{port}
kdc_tcp_listen = 127.0.0.1:{port}
[realms]
{NAME} = {{
  database_name = {directory}/principals
  key_stash_file = {directory}/stash
}}
[logging]
default = FILE:{directory}/kdc.log
""")
    realm.run("kdb5_util", "create", "-s", "-P", "test-only")
    lines = [
        f"addprinc -randkey {options} {name}\nktadd -k {realm.keytab(name)} {name}\n"
        for name, options in PRINCIPALS.items()
    ]
    realm.run("kadmin.local", stdin="".join(lines))
    environment = {**os.environ, **realm.environment}
    realm.kdc = subprocess.Popen([kdc, "-n"], env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    wait_for_port(port, realm.kdc, 60, directory / "kdc.log")
    return realm
