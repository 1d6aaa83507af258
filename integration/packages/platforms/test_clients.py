"""Stock clients get the same results from a packaged binary as the compatibility suite has recorded."""

import json
import os
import platform
import subprocess
from pathlib import Path

import pytest
from systems import ARCHITECTURES, LIMIT_S, REPOSITORY, SYSTEMS

COMPAT = REPOSITORY / "integration/compat"
CLIENTS = ["kcat", "confluent-kafka", "java-4.4"]
CODECS = [f"produce-{it}" for it in ("none", "gzip", "snappy", "lz4", "zstd")]
on_each_system = pytest.mark.parametrize("system", SYSTEMS, ids=str)


def output(*command, **env):
    return subprocess.check_output(command, text=True, timeout=LIMIT_S, env={**os.environ, **env})


def check_client(client, address, features=(), **env):
    recorded = (COMPAT / f"results/kelda/{client}.tsv").read_text().splitlines()[1:]
    expected = [it for it in recorded if not features or it.split("\t")[0] in features]
    found = output(COMPAT / "compat.sh", address, client, *features, **env).splitlines()[1:]
    assert found == expected and len(found) >= len(features)


def write_properties(path, properties):
    path.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))


@on_each_system
def test_the_system_is_as_described(kelda, serve, system):
    if system.page_bytes:
        *launcher, binary = kelda(system)
        facts = output(*launcher, "-E", "LD_SHOW_AUXV=1", binary, "version").split()
        assert facts[facts.index("AT_PAGESZ:") + 1] == str(system.page_bytes)
    else:
        node = serve(kelda(system)).ready()
        assert "/libc-2.17.so" in Path(f"/proc/{node.process.pid}/maps").read_text()


@on_each_system
@pytest.mark.parametrize("client", CLIENTS)
def test_every_feature_in_plaintext(kelda, serve, system, client):
    node = serve(kelda(system)).ready()
    check_client(client, "localhost:9092")
    node.stop()


@on_each_system
@pytest.mark.parametrize("client", CLIENTS)
def test_every_codec_with_tls_and_scram(kelda, serve, system, client, tmp_path):
    output(*kelda(system), "security", "init", tmp_path)
    node = serve(kelda(system), file=tmp_path / "node-1/server.properties").ready()
    admin = tmp_path / "clients/admin/client.properties"
    password = output(*kelda(system), "user", "create", "admin", "--generate", "--command-config", admin).strip()

    ca, mechanism = str(tmp_path / "ca.pem"), "SCRAM-SHA-512"
    common = {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism}
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    write_properties(tmp_path / "java.properties", {
        **common, "ssl.truststore.type": "PEM", "ssl.truststore.location": ca,
        "sasl.jaas.config": f'{module} required username="admin" password="{password}";',
    })
    write_properties(tmp_path / "librdkafka.properties", {
        **common, "ssl.ca.location": ca, "sasl.username": "admin", "sasl.password": password,
    })
    (tmp_path / "settings.json").write_text(json.dumps({
        "protocol": "SASL_SSL", "ca": ca, "mechanism": mechanism, "user": "admin", "password": password,
    }))
    check_client(client, "localhost:9094", CODECS, COMPAT_SECURITY=tmp_path)
    node.stop()


@pytest.mark.skipif(platform.machine() not in ARCHITECTURES, reason="needs this architecture's Kerberos library")
def test_the_kerberos_library_of_this_machine_is_loaded(binaries, serve, spawn, tmp_path, monkeypatch):
    (tmp_path / "krb5.conf").write_text(f"""
        [libdefaults]
        default_realm = KELDA.TEST
        dns_lookup_kdc = false
        dns_canonicalize_hostname = false
        qualify_shortname = ""
        [realms]
        KELDA.TEST = {{
          kdc = 127.0.0.1:8888
          kdc_listen = 127.0.0.1:8888
          kdc_tcp_listen = 127.0.0.1:8888
          database_name = {tmp_path}/database
          key_stash_file = {tmp_path}/stash
        }}
    """.replace("\n        ", "\n"))
    files = {"KRB5_CONFIG": "krb5.conf", "KRB5_KDC_PROFILE": "krb5.conf", "KRB5CCNAME": "tickets", "KRB5RCACHEDIR": ""}
    for name, file in files.items():
        monkeypatch.setenv(name, str(tmp_path / file))
    keytab = tmp_path / "keytab"
    output("kdb5_util", "create", "-s", "-P", "master")
    for principal in ["kafka/localhost", "alice"]:
        output("kadmin.local", "addprinc", "-randkey", principal)
        output("kadmin.local", "ktadd", "-k", keytab, principal)
    spawn(["krb5kdc", "-n"])
    module = "com.sun.security.auth.module.Krb5LoginModule"
    node = serve([binaries[platform.machine()]], {
        "listeners": "PLAINTEXT://localhost:9092,SASL_PLAINTEXT://localhost:9094",
        "sasl.enabled.mechanisms": "GSSAPI",
        "sasl.kerberos.service.name": "kafka",
        "listener.name.sasl_plaintext.gssapi.sasl.jaas.config":
            f'{module} required useKeyTab=true keyTab="{keytab}" principal="kafka/localhost@KELDA.TEST";',
    }).ready()
    write_properties(tmp_path / "librdkafka.properties", {
        "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "GSSAPI",
        "sasl.kerberos.principal": "alice", "sasl.kerberos.keytab": keytab,
    })
    check_client("kcat", "localhost:9094", ["produce-none"], COMPAT_SECURITY=tmp_path)
    assert "/libgssapi_krb5.so" in Path(f"/proc/{node.process.pid}/maps").read_text()
