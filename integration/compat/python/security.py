"""The security settings in the directory COMPAT_SECURITY, as the clients take them."""

import json
import os
import ssl
from pathlib import Path

DIRECTORY = os.environ.get("COMPAT_SECURITY")


def librdkafka():
    lines = Path(DIRECTORY, "librdkafka.properties").read_text().splitlines() if DIRECTORY else []
    return dict(line.split("=", 1) for line in lines)


def keywords(token_provider):
    """The arguments of kafka-python and aiokafka. `token_provider` makes a provider of a token."""
    if not DIRECTORY:
        return {}
    given = json.loads(Path(DIRECTORY, "settings.json").read_text())
    settings = {"security_protocol": given["protocol"]}
    if "ca" in given:
        settings["ssl_context"] = ssl.create_default_context(cafile=given["ca"])
    if "identity" in given:
        settings["ssl_context"].load_cert_chain(given["identity"])
    if "mechanism" in given:
        settings["sasl_mechanism"] = given["mechanism"]
    if "password" in given:
        settings.update(sasl_plain_username=given["user"], sasl_plain_password=given["password"])
    if "token" in given:
        settings["sasl_oauth_token_provider"] = token_provider(given["token"])
    return settings
