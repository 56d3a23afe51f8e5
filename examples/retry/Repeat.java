// For a session with quorate.keep_session = always, which stays open and gets 40001 for a lost transaction.
// The loop has no limit, so give it a deadline.

import java.sql.Connection;
import java.sql.SQLException;

class Repeat {
    interface Work<T> { T run(Connection connection) throws SQLException; }

    /** The connection has setAutoCommit(false). */
    static <T> T repeat(Connection connection, Work<T> work) throws SQLException {
        while (true) {
            try {
                T result = work.run(connection);
                connection.commit();
                return result;
            } catch (SQLException e) {
                if (!connection.isClosed()) connection.rollback();
                if (!"40001".equals(e.getSQLState())) throw e;
            }
        }
    }
}
