# For a session with quorate.keep_session = always, which stays open and gets 40001 for a lost transaction.
# The connection has autocommit=True. The loop has no limit, so give it a deadline.

import psycopg

def repeat(connection, work):
    while True:
        try:
            with connection.transaction():
                return work(connection)
        except psycopg.errors.SerializationFailure:
            pass
