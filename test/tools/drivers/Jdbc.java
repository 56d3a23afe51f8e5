// java -cp postgresql.jar Jdbc.java URL [doubt]: see drivers_test.go.
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import org.postgresql.util.PSQLException;

class Jdbc {
    // retry
    interface Work<T> { T run(Connection connection) throws SQLException; }

    /** Runs work as a transaction, again if the connection is lost or the leader changes. */
    <T> T retry(Work<T> work) throws SQLException, InterruptedException {
        while (true) {
            try {
                if (connection == null || connection.isClosed()) {
                    connection = DriverManager.getConnection(url);
                    connection.setAutoCommit(false);
                }
                T result = work.run(connection);
                connection.commit();
                return result;
            } catch (SQLException e) {
                if (!String.valueOf(e.getSQLState()).matches("08...|57P0.|25006|40001")) throw e;
                if (connection != null) connection.close();
                Thread.sleep(200);
            }
        }
    }
    // end

    final String url;
    Connection connection;
    int row, tries;

    Jdbc(String url) { this.url = url; }

    boolean write(Connection c) throws SQLException {
        tries++;
        try (PreparedStatement insert = c.prepareStatement("INSERT INTO driven VALUES ('jdbc', ?) ON CONFLICT DO NOTHING")) {
            insert.setInt(1, row);
            insert.executeUpdate();
        }
        try (PreparedStatement ask = c.prepareStatement("SELECT EXISTS (SELECT FROM stop)"); ResultSet answer = ask.executeQuery()) {
            answer.next();
            return answer.getBoolean(1);
        }
    }

    /** Writes rows until the error of one names the transaction. */
    String doubt() throws InterruptedException {
        while (true) {
            row++;
            try {
                if (connection == null || connection.isClosed()) connection = DriverManager.getConnection(url);
                try (PreparedStatement insert = connection.prepareStatement("INSERT INTO doubted VALUES ('jdbc', ?)")) {
                    insert.setInt(1, row);
                    insert.executeUpdate();
                }
            } catch (SQLException e) {
                if ("08007".equals(e.getSQLState())) return ((PSQLException) e).getServerErrorMessage().getDetail();
                Thread.sleep(200);
            }
        }
    }

    public static void main(String[] args) throws Exception {
        Jdbc driver = new Jdbc(args[0]);
        if (args.length > 1) {
            String id = driver.doubt();
            System.out.println(driver.row + " " + id);
            return;
        }
        boolean stop = false;
        while (!stop) {
            driver.row++;
            stop = driver.retry(driver::write);
            System.out.println(driver.row + " " + driver.tries);
        }
    }
}
