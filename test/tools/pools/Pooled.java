// Pooled.java URL CLIENT STYLE: see doc.go.
import com.zaxxer.hikari.HikariDataSource;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;

public class Pooled {
    public static void main(String[] args) throws Exception {
        URI at = new URI(args[0]);
        try (HikariDataSource pool = new HikariDataSource()) {
            pool.setJdbcUrl("jdbc:postgresql://" + at.getHost() + ":" + at.getPort() + at.getPath());
            pool.setUsername(at.getUserInfo().split(":")[0]);
            pool.setPassword(at.getUserInfo().split(":")[1]);
            pool.setConnectionInitSql("SET app.tenant = 't0'");
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
            for (String line; (line = input.readLine()) != null; ) {
                try (Connection connection = pool.getConnection()) {
                    if (line.startsWith("write ")) {
                        write(connection, args[1], Integer.parseInt(line.split(" ")[1]), args[2].equals("transactions"));
                    } else try (Statement statement = connection.createStatement()) {
                        statement.execute(line.substring("run ".length()));
                    }
                } catch (SQLException e) {
                    System.out.println("error " + (e.getSQLState() == null ? "-" : e.getSQLState()) + " " + e.toString().replaceAll("\\s+", " "));
                    continue;
                }
                System.out.println("ok");
            }
        }
    }

    /** The pool rolls back a transaction that is open when its connection comes back. */
    static void write(Connection connection, String client, int n, boolean transaction) throws SQLException {
        connection.setAutoCommit(!transaction);
        try (PreparedStatement insert = connection.prepareStatement("INSERT INTO written (client, n, part) VALUES (?, ?, ?) RETURNING id")) {
            for (int part = 1; part <= (transaction ? 2 : 1); part++) {
                insert.setString(1, client);
                insert.setInt(2, n);
                insert.setInt(3, part);
                insert.executeQuery().close();
            }
        }
        if (transaction) connection.commit();
    }
}
