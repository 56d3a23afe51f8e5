// java Idle.java URL: see idle_test.go.
import java.io.StringReader;
import java.sql.*;
import java.util.*;

class Idle {
    interface Way { void run(Connection c) throws Exception; }

    static final String INSERT = "INSERT INTO idled VALUES (?)";

    static void insert(Connection c, int times, boolean batch) throws SQLException {
        try (PreparedStatement s = c.prepareStatement(INSERT)) {
            for (int i = 0; i < times; i++) {
                s.setString(1, "jdbc");
                if (batch) s.addBatch(); else s.execute();
            }
            if (batch) s.executeBatch();
        }
    }

    public static void main(String[] args) throws Exception {
        Map<String, Way> ways = Map.of(
            "statement", c -> c.createStatement().execute("SELECT 1; SELECT 2"),
            "prepared", c -> insert(c, 7, false),
            "batch", c -> insert(c, 7, true),
            "described", c -> c.prepareStatement(INSERT).getParameterMetaData(),
            "copy", c -> c.unwrap(org.postgresql.PGConnection.class).getCopyAPI().copyIn("COPY idled FROM STDIN", new StringReader("copy\n")),
            "failed", c -> { try { c.createStatement().execute("SELEC"); } catch (SQLException e) { return; } });
        Map<String, Connection> sessions = new HashMap<>();
        for (var way : ways.entrySet()) {
            sessions.put(way.getKey(), DriverManager.getConnection(args[0]));
            way.getValue().run(sessions.get(way.getKey()));
        }
        System.out.println("idle");
        System.in.read();
        for (var session : sessions.entrySet()) {
            System.err.println(session.getKey());
            insert(session.getValue(), 1, false);
        }
    }
}
