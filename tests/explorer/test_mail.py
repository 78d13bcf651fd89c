"""A mail through smtplib reaches no server, and takes effect each time."""

import smtplib
import socket
import ssl
from email.message import EmailMessage

import pytest

from bothends import Service
from bothends.explorer import explore
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted.events import ONE, Paid
from tests.explorer.replaying import CRASH_AFTER_CALL, replay

pytestmark = pytest.mark.slow

CONTEXT = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening.getsockname()[1]
        listening.setblocking(False)
        with pytest.raises(BlockingIOError):
            listening.accept()


def with_starttls(port):
    client = smtplib.SMTP("127.0.0.1", port)
    client.starttls(context=CONTEXT)
    return client


class Own(smtplib.SMTP_SSL):
    def __init__(self, port):
        super().__init__("127.0.0.1", port, context=CONTEXT)


@pytest.mark.parametrize("connect", [lambda port: smtplib.SMTP("127.0.0.1", port), with_starttls, Own])
def test_a_mail_that_is_sent_again_is_found(connect, port):
    service = Service("mail")

    @service.consumer("thank").handle(Paid)
    def thank(paid, ctx):
        message = EmailMessage()
        message["From"], message["To"], message["Bcc"] = "shop@example.com", "Anna <anna@example.com>", "log@example.com"
        message["Subject"] = "Gràcies"
        message.set_content("a line with a dot:\n.\nQUIT")
        with connect(port) as client:
            client.login("shop", "dummy")
            client.send_message(message)

    (finding,) = replay(CRASH_AFTER_CALL, service, [ONE]).findings
    assert finding.cause is FindingCause.CALL_WITHOUT_KEY
    told = [line.text for line in finding.story if line.text.startswith("calls ")]
    assert told == ["calls send_mail(to=['anna@example.com', 'log@example.com'], subject='Gràcies')"] * 2


def test_a_failure_is_an_error_of_smtplib_and_hiding_it_loses_the_mail(port):
    def welcome():
        try:
            with smtplib.SMTP("127.0.0.1", port) as client:
                client.sendmail("shop@example.com", ["anna@example.com"], "hello")
        except smtplib.SMTPException:
            return

    assert {finding.cause for finding in explore(welcome, [()]).findings} == {
        FindingCause.SWALLOWED,
        FindingCause.CALL_WITHOUT_KEY,
    }


def test_django_s_smtp_backend_can_be_named_outright(lite, port):
    lite.write(
        "mails.py",
        f"""
        from django.conf import settings
        from django.core.mail import send_mail
        from django.core.mail.backends.smtp import EmailBackend

        settings.configure()

        def welcome():
            backend = EmailBackend("127.0.0.1", {port}, "shop", "dummy", use_tls=True)
            send_mail("Welcome", "Hello", "shop@example.com", ["anna@example.com"], connection=backend)
        """,
    )
    assert lite.check("mails:welcome", "--budget", "8") == ["call_without_key"]


def test_django_s_mail_is_noted_whatever_its_settings_name(lite):
    lite.write(
        "mails.py",
        """
        import django
        from django.conf import settings
        from django.core import mail

        BACKEND = "django.core.mail.backends.dummy.EmailBackend"
        has_mailers = django.VERSION >= (6, 1)
        mailers = dict.fromkeys(("default", "bulk"), {"BACKEND": BACKEND})
        settings.configure(**({"MAILERS": mailers} if has_mailers else {"EMAIL_BACKEND": BACKEND}))

        def welcome():
            mail.send_mail("Welcome", "Hello", None, ["anna@example.com"])
            mail.send_mail("News", "Hello", None, ["anna@example.com"], **({"using": "bulk"} if has_mailers else {}))
        """,
    )
    assert lite.check("mails:welcome", "--budget", "8") == ["call_without_key"]
    assert all(subject in str(lite.report["findings"]) for subject in ("Welcome", "News"))
