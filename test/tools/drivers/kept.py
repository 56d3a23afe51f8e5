# kept.py URL: see kept_test.go.
import sys
import psycopg

# retry
def repeat(connection, work):
    while True:
        try:
            with connection.transaction():
                return work(connection)
        except psycopg.errors.SerializationFailure:
            pass
# end

row, tries = 0, 0

def write(connection):
    global tries
    tries += 1
    connection.execute("INSERT INTO unkeyed VALUES ('psycopg', %s)", (row,))
    return connection.execute("SELECT EXISTS (SELECT FROM stop)").fetchone()[0]

connection, stop = psycopg.connect(sys.argv[1], autocommit=True), False
while not stop:
    row += 1
    stop = repeat(connection, write)
    print(row, tries, flush=True)
