# driver.py URL [doubt]: see drivers_test.go.
import re
import sys
# retry
import time
import psycopg

def retry(connection, url, work):
    """Run work(connection) as a transaction, again if the connection is lost or the leader changes."""
    while True:
        try:
            if connection.closed:
                connection = psycopg.connect(url, autocommit=True)
            with connection.transaction():
                return connection, work(connection)
        except psycopg.errors.ReadOnlySqlTransaction:
            connection.close()  # This session is in a region that does not lead.
            time.sleep(0.2)
        except psycopg.OperationalError:  # This class includes SerializationFailure.
            time.sleep(0.2)
# end

url = sys.argv[1]
row, tries = 0, 0

def doubt():
    """Write rows until the error of one names the transaction."""
    global row
    connection = None
    while True:
        row += 1
        try:
            if connection is None or connection.closed:
                connection = psycopg.connect(url, autocommit=True)
            connection.execute("INSERT INTO doubted VALUES ('psycopg', %s)", (row,))
        except psycopg.OperationalError as e:
            if id := re.search(r"quorate\.outcome\('(.+)'\)", str(e)):
                return id[1]
            time.sleep(0.2)

if sys.argv[2:] == ["doubt"]:
    id = doubt()
    print(row, id)
    sys.exit()

def write(connection):
    global tries
    tries += 1
    connection.execute("INSERT INTO driven VALUES ('psycopg', %s) ON CONFLICT DO NOTHING", (row,))
    return connection.execute("SELECT EXISTS (SELECT FROM stop)").fetchone()[0]

connection, stop = psycopg.connect(url, autocommit=True), False
while not stop:
    row += 1
    connection, stop = retry(connection, url, write)
    print(row, tries, flush=True)
