"""Both clients reach a daemon that has a private authority."""

import asyncio
import ssl

import pytest
from conftest import make_certificates
from limits.storage import storage_from_string

import spillgate.limits  # noqa: F401, the import registers the schemes
from spillgate import AsyncClient, Client, SpillgateError

CONFIG = "[http]\ntoken_file = 'token'\ntls = { cert = 'api.pem', key = 'api.key', client_ca = 'ca.pem' }"
TOKEN = "new\r\nold\r\n"


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_with_a_token_or_a_certificate_and_after_a_restart(kind, daemon, tmp_path):
    make_certificates(tmp_path)
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "a.toml").write_text(CONFIG)
    arguments = ["--config", str(tmp_path / "a.toml"), "--limit", "api=5/d"]
    node = daemon(*arguments)
    trusting, certified = (ssl.create_default_context(cafile=tmp_path / "ca.pem") for _ in range(2))
    certified.load_cert_chain(tmp_path / "client.pem", tmp_path / "client.key")

    def client(**options):
        return kind(f"https://{node.address}", timeout=20, unavailable="error", **options)

    with asyncio.Runner() as runner:

        def done(result):
            return runner.run(result) if kind is AsyncClient else result

        with_token, with_certificate = client(tls=trusting, token=TOKEN), client(tls=certified)
        assert done(with_token.check("api", "k"))["remaining"] == 4
        assert done(with_certificate.check("api", "k"))["remaining"] == 3
        with pytest.raises(SpillgateError, match="certificate verify failed"):
            done(client(token=TOKEN).check("api", "k"))
        node.die()
        daemon(*arguments, http=node.address)
        assert done(with_token.check("api", "k"))["remaining"] == 4
        with_token.close()
        with_certificate.close()
    with pytest.raises(ValueError, match="tls needs one like https"):
        kind(tls=trusting)


@pytest.mark.parametrize("scheme", ["spillgate", "spillgate+https", "async+spillgate", "async+spillgate+https"])
def test_the_storage_for_limits_counts_over_tls(scheme, daemon, tmp_path, run, monkeypatch):
    make_certificates(tmp_path)
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "a.toml").write_text(CONFIG)
    node = daemon("--config", str(tmp_path / "a.toml"))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    options = {} if scheme.endswith("https") else {"tls": ssl.create_default_context()}
    storage = storage_from_string(f"{scheme}://{node.address}", token=TOKEN, timeout=20, unavailable="error", **options)
    counted = storage.incr("k", 3600)
    assert (run(counted) if scheme.startswith("async") else counted) == 1
