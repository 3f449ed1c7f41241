"""The benchmarks in Python, with its usual mutable lists and dictionaries. Usage: twins.py NAME"""

import sys


def fib(n: int) -> int:
    return n if n < 2 else fib(n - 1) + fib(n - 2)


def is_bounded(cr: float, ci: float) -> bool:
    zr = zi = 0.0
    for _ in range(100):
        if zr * zr + zi * zi > 4.0:
            return False
        zr, zi = zr * zr - zi * zi + cr, 2.0 * (zr * zi) + ci
    return True


def count_primes(n: int) -> int:
    sieve, found = [True] * n, 0
    for p in range(2, n):
        if sieve[p]:
            found += 1
            for i in range(p * p, n, p):
                sieve[i] = False
    return found


def count_words(n: int) -> dict[str, int]:
    counts: dict[str, int] = {}
    seed = 1
    for _ in range(n):
        seed = seed * 48271 % 2147483647
        word = f"w{seed % 5000}"
        counts[word] = counts.get(word, 0) + 1
    return counts


def report(n: int) -> int:
    orders = [{"id": i, "customer": i * 7919 % 100, "amount": i * 31 % 500} for i in range(n)]
    groups: dict[int, list[dict[str, int]]] = {}
    for order in [order for order in orders if order["amount"] > 100]:
        groups.setdefault(order["customer"], []).append(order)
    return sorted((sum(order["amount"] for order in group), customer) for customer, group in groups.items())[-1][0]


def result(name: str) -> int:
    match name:
        case "calls":
            return fib(33)
        case "floats":
            return sum(is_bounded(x / 200.0 - 1.5, y / 200.0 - 1.0) for y in range(400) for x in range(400))
        case "vectors":
            return sum(count_primes(100_000) for _ in range(20))
        case "words":
            return max(count_words(1_000_000).values())
        case "records":
            return sum(report(10_000) for _ in range(50))
    sys.exit(f"there is no benchmark {name}")


if __name__ == "__main__":
    print(result(sys.argv[1]))
