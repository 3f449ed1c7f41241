"""Runs a SQLAlchemy application, a Django application and `forms.sql` on both systems, and compares their output."""

import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from itertools import zip_longest
from pathlib import Path

import psycopg
import sqlalchemy as sa
from servers import System, postgres_program
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, joinedload, mapped_column, relationship, selectinload

JSON_TYPES = (114, 3802)
KEYS = """SELECT c.table_name, constraint_name, constraint_type, column_name, is_nullable, data_type
    FROM information_schema.table_constraints c JOIN information_schema.key_column_usage k USING (constraint_name)
    JOIN (SELECT table_name AS t, column_name AS n, is_nullable, data_type FROM information_schema.columns) a
    ON t = c.table_name AND n = k.column_name WHERE c.table_schema = 'public' ORDER BY 1, 2"""
# Queries that combine the catalog with tables, or sort by a column that an alias hides.
CATALOG = """CREATE TABLE parts (id int PRIMARY KEY, a int, b text, UNIQUE (b, a))
INSERT INTO parts VALUES (1, 30, 'parts'), (2, 20, 'parts_pkey'), (3, 10, 'none')
SELECT count(*) FROM parts WHERE EXISTS (SELECT 1 FROM pg_index)
SELECT id, c.relkind::text FROM parts JOIN pg_catalog.pg_class c ON c.relname = b ORDER BY id
SELECT id, (SELECT count(*) FROM pg_attribute WHERE attrelid = 'parts'::regclass AND attnum > id) FROM parts ORDER BY 1
SELECT ARRAY(SELECT k FROM generate_subscripts(indkey, 1) k) FROM pg_index WHERE indrelid = 'parts'::regclass ORDER BY 1
SELECT ARRAY(SELECT pg_get_indexdef(indexrelid, k + 1, true) FROM generate_subscripts(indkey, 1) AS k ORDER BY k) \
    FROM pg_index WHERE indrelid = '"parts"'::regclass AND NOT indisprimary
CREATE INDEX newest ON parts (b, a DESC)
CREATE UNIQUE INDEX positive ON parts (b) WHERE a > 0
SELECT indexdef FROM pg_indexes WHERE indexname IN ('newest', 'positive') ORDER BY 1
SELECT indoption::text, indnatts, pg_get_expr(indpred, indrelid) \
    FROM pg_index WHERE indrelid = 'parts'::regclass ORDER BY 1, 3
SELECT count(*) FROM information_schema.sequences WHERE sequence_name = 'parts_id_seq'
SELECT id, -a AS a FROM parts ORDER BY CASE WHEN a > 25 THEN 0 ELSE 1 END, id DESC
SELECT id, -a AS a FROM parts ORDER BY parts.a
SELECT id % 2, sum(a) AS a FROM parts GROUP BY 1 ORDER BY -max(a)
SELECT a::text FROM parts ORDER BY -a
DELETE FROM parts WHERE id = (SELECT 4 - id AS id FROM parts ORDER BY id * 1 LIMIT 1) RETURNING id
DROP TABLE parts"""


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(sa.String(40), unique=True)
    active: Mapped[bool] = mapped_column(server_default=sa.true())
    orders: Mapped[list[Order]] = relationship(cascade="all, delete-orphan", order_by="Order.total")


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(sa.ForeignKey("customers.id", ondelete="CASCADE"), index=True)
    total: Mapped[Decimal] = mapped_column(sa.Numeric(10, 2), sa.CheckConstraint("total >= 0"))
    shipped: Mapped[date | None]


def application(system: System) -> Iterator[object]:
    engine = sa.create_engine(system.url().replace("postgresql", "postgresql+psycopg", 1), poolclass=sa.NullPool)
    Base.metadata.create_all(engine)
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        ann = Customer(name="ann", orders=[Order(total=Decimal("9.5")), Order(total=20, shipped=date(2024, 2, 29))])
        bob = Customer(name="bob", orders=[Order(total=3)])
        session.add_all([ann, bob])
        session.commit()
        yield ann.id != bob.id, ann.active, [(it.total, it.shipped) for it in ann.orders]
        session.execute(sa.insert(Customer), [{"name": f"bulk{it}"} for it in range(200)])
        rows = [{"customer_id": bob.id, "total": it} for it in range(50)]
        yield session.scalars(sa.insert(Order).returning(Order.total, sort_by_parameter_order=True), rows).all()
        ann.orders.pop(0)
        ann.name = "anne"
        session.execute(sa.update(Order).where(Order.total > 15).values(total=Order.total * 2))
        upsert = insert(Customer).values([{"name": "bob", "active": False}, {"name": "eve", "active": True}])
        upsert = upsert.on_conflict_do_update(index_elements=["name"], set_={"active": upsert.excluded.active})
        yield sorted(map(tuple, session.execute(upsert.returning(Customer.name, Customer.active))))
        for invalid in (Customer(name="eve"), Order(customer_id=-1, total=1), Order(customer_id=bob.id, total=-1)):
            try:
                with session.begin_nested():
                    session.add(invalid)
                yield "accepted"
            except IntegrityError as error:
                yield type(error.orig).__name__
        session.commit()
        for load in (joinedload, selectinload):
            query = sa.select(Customer).options(load(Customer.orders)).order_by(Customer.name).limit(3)
            yield [(it.name, it.active, len(it.orders)) for it in session.scalars(query).unique()]
            session.expire_all()
        totals = sa.select(Customer.name, sa.func.sum(Order.total)).join(Customer.orders).group_by(Customer.name)
        yield session.execute(totals.order_by(Customer.name)).all()
        session.delete(ann)
        session.flush()
        session.rollback()
        yield session.query(Order).count()
        session.delete(ann)
        session.execute(sa.delete(Customer).where(Customer.name == "bob"))
        session.commit()
        yield session.query(Order).count(), session.query(Customer).count()
    inspector = sa.inspect(engine)
    for table in sorted(inspector.get_table_names()):
        columns = inspector.get_columns(table)
        yield [(it["name"], str(it["type"]), it["nullable"], it["autoincrement"]) for it in columns]
        yield inspector.get_pk_constraint(table)
        yield inspector.get_foreign_keys(table)
        yield inspector.get_unique_constraints(table)
        yield inspector.get_indexes(table)
        yield [it["name"] for it in inspector.get_check_constraints(table)]
    yield inspector.has_table("orders"), inspector.has_table("none"), inspector.has_index("orders", "none")
    reflected = sa.MetaData()
    reflected.reflect(engine)
    yield [(it.name, it.columns.keys(), len(it.constraints)) for it in reflected.sorted_tables]
    with engine.connect() as connection, engine.connect() as other:
        connection.exec_driver_sql("CREATE TABLE draft (id int GENERATED ALWAYS AS IDENTITY (START WITH 5))")
        yield sa.inspect(connection).has_table("draft"), sa.inspect(other).has_table("draft")
        identity = sa.inspect(connection).get_columns("draft")[0]["identity"]
        yield identity["always"], identity["start"], connection.scalar(sa.func.current_database())
    for command in (r"\d customers", r"\d ix_orders_customer_id", KEYS):
        psql = [postgres_program("psql"), "-X", system.url(), "-c", command]
        yield subprocess.run(psql, check=True, text=True, stdout=subprocess.PIPE).stdout
    Base.metadata.drop_all(engine)
    yield sa.inspect(engine).get_table_names()


def forms(system: System) -> Iterator[object]:
    with system.connect() as connection:
        for sql in Path(__file__).with_name("forms.sql").read_text().splitlines()[1:]:
            try:
                cursor = connection.execute(sql)
            except psycopg.Error as error:
                yield sql, error.sqlstate, error.diag.table_name, error.diag.column_name, error.diag.constraint_name
                continue
            columns = [(it.name, it.type_code in JSON_TYPES and it.type_code) for it in cursor.description or []]
            result = cursor.pgresult
            assert result
            rows = [[result.get_value(row, at) for at in range(result.nfields)] for row in range(result.ntuples)]
            yield sql, columns, rows if "ORDER BY" in sql else sorted(rows, key=repr), result.command_tuples


def catalog(system: System) -> Iterator[object]:
    with system.connect() as connection:
        for sql in CATALOG.splitlines():
            cursor = connection.execute(sql)
            yield sql, cursor.description and cursor.fetchall()


def django(system: System) -> Iterator[object]:
    command = [sys.executable, "-B", str(Path(__file__).with_name("django_app.py")), system.url()]
    yield from subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE).stdout.splitlines()


def judge(ours: System, theirs: System, _: Namespace) -> int:
    failures = 0
    for run in (application, forms, catalog, django):
        for found, expected in zip_longest(run(ours), run(theirs)):
            if repr(found) != repr(expected):
                failures += 1
                print(f"found:    {found}\nexpected: {expected}")
    return failures
