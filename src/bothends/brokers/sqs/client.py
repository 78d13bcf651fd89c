"""Reads the URL of Amazon SQS, makes requests with boto3, each with a time limit, and turns their errors into PublishError."""

import math
import re
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, unquote

import boto3
from botocore.config import Config
from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    NoCredentialsError,
    NoRegionError,
    PartialCredentialsError,
    ProfileNotFound,
)
from botocore.parsers import ResponseParserError

from bothends.base.config.urls import mask, parts_of
from bothends.brokers.time_limit import time_left
from bothends.errors import Blame, ConfigError, PublishError

_FORMS = {
    "region": (r"[a-z0-9]+(-[a-z0-9]+)+", "a name like eu-west-1"),
    "account": (r"[0-9]{12}", "twelve digits"),
    "tls": (r"true|false", "true or false"),
}
_SECONDS = {"lease_s": (15, 43_200), "wait_s": (20, 20)}
"""The default and the largest value of each option that is given in seconds."""
_HOST = re.compile(r"([A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]+\])(:[0-9]{1,5})?")
QUICK_S, PATIENT_S = 2.0, 10.0
"""Seconds to wait for an answer: on the poll thread, and elsewhere."""
_CONNECT_S = 2.0
_CREDENTIALS = frozenset(
    {
        "InvalidClientTokenId",
        "SignatureDoesNotMatch",
        "UnrecognizedClient",
        "InvalidSecurity",
        "IncompleteSignature",
        "InvalidSignature",
        "MissingAuthenticationToken",
        "ExpiredToken",
        "InvalidAccessKeyId",
    }
)
_MISSING = frozenset({"NotFound", "NonExistentQueue", "QueueDoesNotExist"})
_DENIED = frozenset({"AuthorizationError", "AccessDenied", "NotAuthorized", "OptInRequired"})
_INVALID = frozenset(
    {"InvalidParameter", "InvalidParameterValue", "ParameterValueInvalid", "BatchRequestTooLong", "InvalidMessageContents"}
)


@dataclass(frozen=True, slots=True)
class SqsUrlOptions:
    """The options of an ``sqs://`` URL. None leaves a value to boto3's defaults."""

    endpoint: str | None
    region: str | None
    account: str | None
    lease_s: int
    wait_s: int
    key: str | None
    secret: str | None = field(repr=False)


def options_of(url: str, more: Mapping[str, Any]) -> SqsUrlOptions:
    """Parses an ``sqs://`` URL, whose query ``more`` overrides. Raises ConfigError for an unknown or invalid option."""
    user, host, path, query = parts_of(url)
    settings = dict(parse_qsl(query, keep_blank_values=True)) | {name: str(value).lower() for name, value in more.items()}
    key, _, secret = user.partition(":")
    if path.strip("/") or (host and not _HOST.fullmatch(host)) or (user and not (key and secret)):
        raise ConfigError(f"{mask(url)}: write sqs://?region=eu-west-1, or sqs://KEY:SECRET@HOST:PORT?region=eu-west-1")
    if unknown := sorted(settings.keys() - _FORMS.keys() - _SECONDS.keys()):
        raise ConfigError(
            f"{mask(url)}: {unknown[0]!r} is not a valid option; the options are {', '.join([*_FORMS, *_SECONDS])}"
        )
    for name, (pattern, form) in _FORMS.items():
        if name in settings and not re.fullmatch(pattern, settings[name]):
            raise ConfigError(f"{mask(url)}: {name} must be {form}")
    plain = settings.get("tls") == "false"
    if plain and not host:
        raise ConfigError(f"{mask(url)}: tls=false is for an emulator; name its host and port, or leave the option out")
    return SqsUrlOptions(
        f"{'http' if plain else 'https'}://{host}" if host else None,
        settings.get("region"),
        settings.get("account"),
        _seconds(url, settings, "lease_s"),
        _seconds(url, settings, "wait_s"),
        unquote(key) or None,
        unquote(secret) or None,
    )


def _seconds(url: str, given: Mapping[str, str], name: str) -> int:
    """Returns the option ``name`` in seconds, rounded up because SQS takes only whole seconds. Raises ConfigError if it is out
    of range."""
    default, most = _SECONDS[name]
    try:
        seconds = float(given.get(name, default))
    except ValueError:
        seconds = math.nan
    if not 0 < seconds <= most:
        raise ConfigError(f"{mask(url)}: {name} must be a number of seconds above 0 and at most {most}")
    return math.ceil(seconds)


def unavailable(why: object) -> PublishError:
    return PublishError(f"AWS is not available: {why}", blame=Blame.BROKER, reason="unavailable")


def error_of(about: str, code: str, message: str) -> PublishError:
    """Converts an AWS error code into a PublishError. An unknown code is blamed on the broker, so that the event does not use a
    retry."""
    short = code.removeprefix("AWS.SimpleQueueService.").removesuffix("Exception")
    text = f"{about}: {message} ({code})"
    if "throttl" in short.lower() or short in ("OverLimit", "RequestLimitExceeded"):
        return PublishError(text, blame=Blame.BROKER, reason="throttled")
    if short in _CREDENTIALS:
        return PublishError(
            f"AWS rejects the credentials, or this machine's clock is wrong: {text}", blame=Blame.BROKER, reason="denied"
        )
    if short in _MISSING:
        return PublishError(f"{text}; see: bothends topics create", blame=Blame.TOPIC, reason="unknown_topic")
    if short in _DENIED or short.lower().startswith("kms") or (short in _INVALID and "TopicArn" in message):
        return PublishError(f"access denied: {text}", blame=Blame.TOPIC, reason="denied")
    if short in _INVALID:
        too_large = "too long" in message.lower() or short == "BatchRequestTooLong"
        return PublishError(text, blame=Blame.MESSAGE, reason="too_large" if too_large else "invalid")
    return unavailable(text)


class AwsClientFactory:
    """Creates boto3 clients from one session for each broker, so that credentials are fetched and renewed once. Any thread may
    use it."""

    def __init__(self, options: SqsUrlOptions) -> None:
        self.options = options
        self.id = options.account
        self._session: Any = None
        self._using = threading.Lock()

    def client(self, service: str, timeout_s: float) -> Any:
        """Creates a boto3 client for an AWS service. Its retries are off, because the callers retry with their own backoff."""
        options = self.options
        config = Config(
            connect_timeout=min(timeout_s, _CONNECT_S),
            read_timeout=timeout_s,
            tcp_keepalive=True,
            retries={"mode": "standard", "total_max_attempts": 1},
        )
        if not self._using.acquire(timeout=time_left(PATIENT_S)):
            raise unavailable("the credential lookup has not finished")
        try:
            if self._session is None:
                self._session = boto3.Session(options.key, options.secret, region_name=options.region)
            if self._session.region_name is None:
                raise NoRegionError
            if self._session.get_credentials() is None:  # a client would stay without them for good
                raise NoCredentialsError
            return self._session.client(service, endpoint_url=options.endpoint, config=config)
        except NoRegionError as error:
            raise ConfigError("no AWS region is set: write sqs://?region=eu-west-1, or set AWS_DEFAULT_REGION") from error
        except (ProfileNotFound, PartialCredentialsError) as error:
            raise ConfigError(f"boto3 cannot use its settings: {error}") from error
        except (BotoCoreError, ClientError) as error:
            raise unavailable(
                f"boto3 cannot obtain credentials; give this process a role, or set AWS_PROFILE: {error}"
            ) from error
        finally:
            self._using.release()


class AwsClientCache:
    """Makes AWS requests for one thread at a time. It caches a boto3 client for each service and timeout, created at first
    use."""

    def __init__(self, account: AwsClientFactory) -> None:
        self.account = account
        self._clients: dict[tuple[str, float], Any] = {}

    def call(self, action: str, about: str, timeout_s: float = QUICK_S, /, **parameters: Any) -> dict[str, Any]:
        """Makes one request, such as ``sqs.get_queue_url``. ``about`` names its topic or queue in errors."""
        service, _, method = action.partition(".")
        client = self._client(service, timeout_s)
        try:
            answer: dict[str, Any] = getattr(client, method)(**parameters)
        except ClientError as error:
            details = error.response.get("Error", {})
            raise error_of(
                f"{about}: {error.operation_name}", details.get("Code") or "", details.get("Message") or ""
            ) from error
        except (BotoCoreError, ResponseParserError) as error:
            raise unavailable(error) from error
        return answer

    def account_id(self) -> str:
        if self.account.id is None:
            try:
                self.account.id = str(self.call("sts.get_caller_identity", "the account")["Account"])
            except PublishError as error:
                raise PublishError(
                    f"{error}; set account= in the URL to avoid this STS request",
                    blame=Blame.BROKER,
                    reason=error.reason if error.blame is Blame.BROKER else "unavailable",
                ) from error
        return self.account.id

    def arn(self, service: str, name: str) -> str:
        meta = (next(iter(self._clients.values()), None) or self._client("sqs", QUICK_S)).meta
        return f"arn:{meta.partition}:{service}:{meta.region_name}:{self.account_id()}:{name}"

    def _client(self, service: str, timeout_s: float) -> Any:
        if (service, timeout_s) not in self._clients:
            self._clients[service, timeout_s] = self.account.client(service, timeout_s)
        return self._clients[service, timeout_s]

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()
