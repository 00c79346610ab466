"""Prints results as Markdown tables, which publish.py copies into the manual."""

_widths: list[int] = []


def head(*titles: str) -> None:
    """Starts a table."""
    _widths[:] = [44, *(max(len(title), 9) for title in titles[1:])]
    print()
    row(*titles)
    row(*("-" * width for width in _widths))


def row(*cells: object) -> None:
    padded = (text(cell).ljust(n) for cell, n in zip(cells, _widths, strict=True))
    print("|", " | ".join(padded), "|", flush=True)


def text(value: object) -> str:
    """Numbers get thousands separators, and about three digits if they are small."""
    if isinstance(value, float):
        return f"{value:,.{(value < 10) + (value < 100)}f}"
    return f"{value:,}" if isinstance(value, int) else str(value)
