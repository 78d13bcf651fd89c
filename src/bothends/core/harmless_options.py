"""Lists the options of database and broker URLs whose values may be shown. The value of any other option is masked."""

_OF_BOTHENDS = """
    account cafile certfile emulator event_hubs keyfile lease_s message_bytes persistence probe region retention_days segment_mb
    sessions tls wait_s
"""
_OF_LIBPQ = """
    application_name channel_binding client_encoding dbname gssencmode host hostaddr keepalives keepalives_count keepalives_idle
    keepalives_interval load_balance_hosts passfile port replication require_auth service sslcert sslcertmode sslcrl sslkey
    sslmode sslnegotiation sslrootcert sslsni target_session_attrs user
"""
_OF_LIBRDKAFKA = """
    acks auto.offset.reset batch.size client.id client.rack compression.codec compression.type debug enable.idempotence
    enable.ssl.certificate.verification isolation.level log_level partitioner sasl.mechanism sasl.mechanisms
    sasl.oauthbearer.method sasl.username security.protocol ssl.endpoint.identification.algorithm
"""
_OF_PIKA = "channel_max connection_attempts frame_max heartbeat retry_delay"
_OF_REDIS_PY = """
    client_name db decode_responses health_check_interval max_connections protocol socket_keepalive ssl_ca_certs ssl_cert_reqs
    ssl_certfile ssl_check_hostname ssl_keyfile username
"""
_NAMES = frozenset(f"{_OF_BOTHENDS} {_OF_LIBPQ} {_OF_LIBRDKAFKA} {_OF_PIKA} {_OF_REDIS_PY}".split())
_ENDINGS = (".ms", ".bytes", ".kbytes", ".messages", ".location", "_timeout")
"""The endings of the client libraries' options for times, sizes and file names."""


def is_harmless(name: str, value: str) -> bool:
    """Returns whether the value of the option ``name`` may be shown. A value with ``=`` may hold the next option, after a
    mistyped separator, and one with a line break may be a key that was pasted in place of its file's name."""
    return (name in _NAMES or name.endswith(_ENDINGS)) and "=" not in value and value.isprintable()
