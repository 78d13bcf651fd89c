"""Decodes the text files that users give to bothends."""

from bothends.errors import ConfigError

NOT_UTF8 = "this is not UTF-8 text, but perhaps UTF-16 or a Windows code page; save it as UTF-8"


def decode_file(content: bytes, where: object) -> str:
    """Decodes UTF-8, with or without a byte order mark. Raises ConfigError, which names ``where`` and the line, and quotes
    nothing, because the file may hold a secret.

    NUL is refused too. No text has it, and UTF-16 without a byte order mark would otherwise pass as UTF-8.
    """
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise _not_utf8(where, error.object[: error.start]) from None
    if "\0" in text:
        raise _not_utf8(where, content.partition(b"\0")[0])
    return text


def _not_utf8(where: object, before: bytes) -> ConfigError:
    return ConfigError(f"{where}:{before.count(b'\n') + 1}: {NOT_UTF8}")
