// java -cp postgresql.jar Kept.java URL: see kept_test.go.
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;

class Kept {
    // retry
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
    // end

    static int row, tries;

    static boolean write(Connection c) throws SQLException {
        tries++;
        try (PreparedStatement insert = c.prepareStatement("INSERT INTO unkeyed VALUES ('jdbc', ?)")) {
            insert.setInt(1, row);
            insert.executeUpdate();
        }
        try (PreparedStatement ask = c.prepareStatement("SELECT EXISTS (SELECT FROM stop)"); ResultSet answer = ask.executeQuery()) {
            answer.next();
            return answer.getBoolean(1);
        }
    }

    public static void main(String[] args) throws SQLException {
        try (Connection connection = DriverManager.getConnection(args[0])) {
            connection.setAutoCommit(false);
            for (boolean stop = false; !stop;) {
                row++;
                stop = repeat(connection, Kept::write);
                System.out.println(row + " " + tries);
            }
        }
    }
}
