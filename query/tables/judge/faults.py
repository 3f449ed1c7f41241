"""Runs a bank and a list-append workload while servers are killed, and checks the results."""

import random
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

import history
import psycopg
from history import Status, Transaction
from servers import Connection, System, wait

CLIENTS, ACCOUNTS, BALANCE = 6, 8, 100
# The window of four active keys moves on after this many transactions, which keeps the lists short.
KEY_TRANSACTIONS = 40


class Workload:
    """The clients and their observations. The seed fixes the operations, but not their interleaving."""

    def __init__(self, system: System, level: str, seed: int) -> None:
        self.system, self.level, self.seed = system, level, seed
        self.numbers, self.is_running = count(), True
        self.history: list[Transaction] = []
        self.transfers: dict[int, Status] = {}
        self.problems: list[str] = []
        self.outcomes: Counter[str] = Counter()
        with system.connect() as connection:
            connection.execute("CREATE TABLE lists (k integer PRIMARY KEY, v text NOT NULL)")
            connection.execute("CREATE TABLE accounts (k integer PRIMARY KEY, balance integer NOT NULL)")
            connection.execute("CREATE TABLE transfers (k integer PRIMARY KEY, payer int, payee int, amount int)")
            connection.execute("CREATE TABLE heartbeat (beats integer)")
            connection.execute("INSERT INTO heartbeat VALUES (0)")
            connection.execute("INSERT INTO accounts VALUES " + ", ".join(f"({k}, {BALANCE})" for k in range(ACCOUNTS)))

    def connect(self, server: int) -> Connection:
        for _ in wait("a query server to respond"):
            with suppress(psycopg.Error):
                connection = self.system.connect(server)
                connection.execute("SELECT beats FROM heartbeat")
                break
        return connection

    def client(self, server: int) -> None:
        connection = self.connect(server)
        while self.is_running:
            number = next(self.numbers)
            rng, record = random.Random(f"{self.seed} {number}"), Transaction([], "aborted", time.monotonic())
            try:
                if number % 3:
                    self.append(connection, rng, number, record)
                else:
                    self.transfer(connection, rng, number, record)
                record.status, outcome = "committed", "committed"
            except psycopg.Error as error:
                outcome = error.sqlstate or "disconnected"
                if error.sqlstate and error.sqlstate != "08007" and not connection.closed:
                    record.status = "aborted"
                if outcome[:2] in ("0A", "22", "23", "42", "XX"):
                    self.problems.append(f"unexpected error {outcome}: {error}")
                with suppress(psycopg.Error):
                    connection.execute("ROLLBACK")
                if outcome != "40001" or connection.closed:
                    connection.close()
                    connection = self.connect(server)
            record.end = time.monotonic()
            self.outcomes[outcome] += 1
            if number % 3:
                self.history.append(record)
            else:
                self.transfers[number] = record.status
        connection.close()

    def append(self, connection: Connection, rng: random.Random, number: int, record: Transaction) -> None:
        size = rng.randint(1, 4)
        # A single operation commits by itself, which tests the server's own retries.
        if size == 1:
            record.status = "unknown"
        else:
            connection.execute(f"BEGIN ISOLATION LEVEL {self.level}")
        for value in range(number * 4, number * 4 + size):
            key = number // KEY_TRANSACTIONS + rng.randrange(4)
            if rng.random() < 0.5:
                record.operations.append((key, value))
                upsert = "INSERT INTO lists VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = lists.v || excluded.v"
                connection.execute(upsert, (key, f" {value}"))
            else:
                rows = connection.execute("SELECT v FROM lists WHERE k = %s", (key,))
                record.operations.append((key, [int(it) for row in rows for it in row[0].split()]))
        if size > 1:
            record.status = "unknown"
            connection.execute("COMMIT")

    def transfer(self, connection: Connection, rng: random.Random, number: int, record: Transaction) -> None:
        connection.execute(f"BEGIN ISOLATION LEVEL {self.level}")
        if rng.random() < 0.3:
            balances = [row[0] for row in connection.execute("SELECT balance FROM accounts")]
            if sum(balances) != ACCOUNTS * BALANCE or min(balances) < 0:
                self.problems.append(f"bank: read the balances {balances}")
        payer, payee = pair = rng.sample(range(ACCOUNTS), 2)
        old = {k: connection.execute(f"SELECT balance FROM accounts WHERE k = {k}").fetchall()[0][0] for k in pair}
        amount = min(old[payer], rng.randint(1, 30))
        for k, change in sorted([(payer, -amount), (payee, amount)]):
            connection.execute(f"UPDATE accounts SET balance = {old[k] + change} WHERE k = {k}")
        connection.execute(f"INSERT INTO transfers VALUES ({number}, {payer}, {payee}, {amount})")
        record.status = "unknown"
        connection.execute("COMMIT")

    def run(self, transactions: int, faults: list[Callable[[], None]]) -> list[str]:
        """Run an equal number of transactions before and after each fault, and return the anomalies."""
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self.client, index % 2) for index in range(CLIENTS)]
            try:
                for fault in [*faults, None]:
                    target = len(self.history) + len(self.transfers) + transactions // (len(faults) + 1)
                    commits = self.outcomes["committed"]
                    while (done := len(self.history) + len(self.transfers)) < target:
                        for _ in wait(f"progress after {self.outcomes}"):
                            if len(self.history) + len(self.transfers) > done:
                                break
                    for _ in wait(f"a commit after {self.outcomes}"):
                        if self.outcomes["committed"] > commits:
                            break
                    if fault:
                        fault()
            finally:
                self.is_running = False
            for client in clients:
                client.result()
        return list(dict.fromkeys(self.problems + self.check(0) + self.check(1)))

    def check(self, server: int) -> list[str]:
        with self.connect(server) as connection:
            connection.execute("BEGIN")
            lists = {k: [int(it) for it in v.split()] for k, v in connection.execute("SELECT k, v FROM lists")}
            balances = {k: balance for k, balance in connection.execute("SELECT k, balance FROM accounts")}
            transfers = connection.execute("SELECT k, payer, payee, amount FROM transfers").fetchall()
        problems, stored = history.check(self.history, lists), {row[0] for row in transfers}
        for number, status in self.transfers.items():
            if status != "unknown" and (number in stored) != (status == "committed"):
                problems.append(f"bank: transfer {number} was {status}, but the table disagrees")
        expected = dict.fromkeys(range(ACCOUNTS), BALANCE)
        for _, payer, payee, amount in transfers:
            expected[payer] -= amount
            expected[payee] += amount
        return problems + [f"bank: the balances are {balances}, not {expected}"] * (balances != expected)


def judge(ours: System, theirs: System, options: Namespace) -> int:
    history.self_test()
    with theirs.connect() as connection:
        connection.execute("ALTER DATABASE faults SET deadlock_timeout = '20ms'")
    weak = {it.split(":")[0] for it in Workload(theirs, "READ COMMITTED", options.seed).run(1000, [])}
    assert weak >= {"bank", "cycle"}, f"the checkers found only {weak} at READ COMMITTED"
    workload = Workload(ours, "SERIALIZABLE", options.seed)
    problems = workload.run(options.transactions, (ours.faults * options.kills)[: options.kills])
    print(f"seed {options.seed}, {options.kills} kills: {dict(workload.outcomes)}", *problems[:10], sep="\n")
    return len(problems)
