# client.py KIND URL CLIENT STYLE: see doc.go. Each kind returns its functions write and run.
import contextlib
import sys
from urllib.parse import urlparse

kind, url, client, style = sys.argv[1:]
parts = (1, 2) if style == "transactions" else (1,)
INSERT = "INSERT INTO written (client, n, part) VALUES (%s, %s, %s) RETURNING id"


def with_asyncpg():
    """The pool resets a session at each release, so the tenant is set at each use."""
    import asyncio
    import asyncpg

    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    pool = None
    insert = INSERT % ("$1", "$2", "$3")

    async def opened():
        nonlocal pool
        pool = pool or await asyncpg.create_pool(url)
        return pool

    async def run(sql):
        await (await opened()).execute(sql)

    async def write(n, tenant):
        async with (await opened()).acquire() as connection:
            await connection.execute(f"SET app.tenant = '{tenant}'")
            if style == "statements":
                return await connection.fetchval(insert, client, n, 1)
            async with connection.transaction():
                for part in parts:
                    await connection.fetchval(insert, client, n, part)

    return lambda n, tenant: loop.run_until_complete(write(n, tenant)), lambda sql: loop.run_until_complete(run(sql))


def with_psycopg():
    """A transaction catches an expected error in a nested block, and goes on."""
    import psycopg

    connection = None

    def connected():
        nonlocal connection
        # If SAVEPOINT fails, psycopg loses count of its blocks, and refuses to roll back.
        if connection is not None and connection.info.transaction_status != psycopg.pq.TransactionStatus.IDLE:
            connection.close()
        if connection is None or connection.closed:
            fresh = psycopg.connect(url, autocommit=True)
            fresh.execute("SET app.tenant = 't0'")
            fresh.autocommit = style == "statements"
            connection = fresh
        return connection

    def write(n, _):
        c = connected()
        if style == "statements":
            return c.execute(INSERT, (client, n, 1)).fetchone()
        # An outer block would end without an error if the connection was lost in the nested one, on any server.
        try:
            for part in parts:
                c.execute(INSERT, (client, n, part)).fetchone()
            with contextlib.suppress(psycopg.errors.DivisionByZero), c.transaction():
                c.execute("SELECT 1 / 0")
            c.commit()
        except psycopg.Error:
            with contextlib.suppress(psycopg.Error):
                c.rollback()
            raise

    def run(sql):
        c = connected()
        c.execute(sql)
        c.commit()

    return write, run


def with_sqlalchemy():
    """The tenant is set whenever a connection leaves the pool."""
    import sqlalchemy

    engine = sqlalchemy.create_engine(url.replace("postgres:", "postgresql+psycopg2:", 1))
    single = engine.execution_options(isolation_level="AUTOCOMMIT")
    written = sqlalchemy.table("written", *map(sqlalchemy.column, ("id", "client", "n", "part")))
    current = "none"

    @sqlalchemy.event.listens_for(engine, "checkout")
    def set_tenant(connection, *_):
        before, connection.autocommit = connection.autocommit, True
        with connection.cursor() as cursor:
            cursor.execute("SET app.tenant = %s", (current,))
        connection.autocommit = before

    def write(n, tenant):
        nonlocal current
        current = tenant
        with (single if style == "statements" else engine).begin() as connection:
            for part in parts:
                connection.execute(written.insert().values(client=client, n=n, part=part).returning(written.c.id)).scalar_one()

    def run(sql):
        with single.begin() as connection:
            connection.exec_driver_sql(sql)

    return write, run


def with_django():
    """Connections persist, and are checked after each command as they are after a request."""
    import django
    from django.conf import settings
    from django.db import close_old_connections, connection, models, transaction
    from django.db.backends.signals import connection_created

    at = urlparse(url)
    settings.configure(DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql", "HOST": at.hostname, "PORT": at.port, "NAME": at.path[1:],
        "USER": at.username, "PASSWORD": at.password, "CONN_MAX_AGE": None}}, USE_TZ=True)
    django.setup()
    connection_created.connect(lambda connection, **_: connection.cursor().execute("SET app.tenant = 't0'"), weak=False)

    class Written(models.Model):
        client, n, part = models.TextField(), models.IntegerField(), models.IntegerField()

        class Meta:
            app_label, db_table = "pools", "written"

    def write(n, _):
        close_old_connections()
        with transaction.atomic() if style == "transactions" else contextlib.nullcontext():
            for part in parts:
                Written.objects.create(client=client, n=n, part=part)

    def run(sql):
        close_old_connections()
        connection.cursor().execute(sql)

    return write, run


def with_pgbouncer():
    """Each tenant is a client of PgBouncer with its own application_name. They take turns in one session."""
    import psycopg

    connections = {}

    def connected(tenant):
        if tenant not in connections or connections[tenant].closed:
            # In transaction mode, PgBouncer before 1.21 has no prepared statements.
            connections[tenant] = psycopg.connect(url, autocommit=True, application_name=tenant, prepare_threshold=None)
        return connections[tenant]

    def write(n, tenant):
        c = connected(tenant)
        if style == "statements":
            return c.execute(INSERT, (client, n, 1)).fetchone()
        with c.transaction():
            for part in parts:
                c.execute(INSERT, (client, n, part)).fetchone()

    return write, lambda sql: connected("t0").execute(sql)


def sqlstate(error):
    """Frameworks wrap the driver's error."""
    while error is not None:
        if code := getattr(error, "sqlstate", None) or getattr(error, "pgcode", None):
            return code
        error = error.__cause__
    return "-"


write, run = globals()["with_" + kind]()
for line in sys.stdin:
    verb, rest = line.rstrip("\n").split(" ", 1)
    try:
        if verb == "write":
            n, tenant = rest.split()
            write(int(n), tenant)
        else:
            run(rest)
        print("ok", flush=True)
    except Exception as error:
        print("error", sqlstate(error), type(error).__name__, " ".join(str(error).split())[:200], flush=True)
