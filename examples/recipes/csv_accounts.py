"""Reads the accounts of a CSV file: docs/database-tools.md, 'Load a CSV file'.

The file is UTF-8, with commas, semicolons or tabs.  Its header names the columns "name" and "balance", in any order.
"""

import csv


def read_accounts(path: str) -> list[tuple[str, int]]:
    """Each account's name and balance.  Raises ValueError or csv.Error if any part of the file is malformed."""
    with open(path, encoding="utf-8-sig", newline="") as file:
        first = next((line for line in file if line.strip(",;\t\r\n ")), "")
        unquoted = "".join(first.split('"')[::2])
        delimiters = [each for each in ",;\t" if each in unquoted]
        if len(delimiters) != 1:
            raise ValueError(f"the header needs one kind of delimiter: {first!r}")
        file.seek(0)
        reader = csv.reader(file, delimiter=delimiters[0], skipinitialspace=True, strict=True)
        header, *rows = [row for row in reader if "".join(row).strip()]
    header = [field.strip().lower() for field in header]
    if header.count("name") != 1 or header.count("balance") != 1:
        raise ValueError(f"the header needs one name and one balance: {header}")
    unused = [n for n in range(header.index("balance"), len(header)) if not header[n]]
    for row in rows:
        if len(row) != len(header):
            raise ValueError(f"need {len(header)} fields, not {len(row)}: {row}")
        if any(row[n].strip() for n in unused):  # as in: ada,1,234
            raise ValueError(f"a value without a heading: {row}")
        if not row[header.index("name")].strip():
            raise ValueError(f"no name: {row}")
    records = [dict(zip(header, row, strict=True)) for row in rows]
    return [(each["name"].strip(), int(each["balance"])) for each in records]
