// Reads PORT: prints the results of the same reads, outside and inside transactions.
import java.math.BigDecimal;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Timestamp;

public class Reads {
    static final String SQL = "SELECT id, name, at, took, id / 3.0 FROM items "
        + "WHERE shelf = ? AND name LIKE ? AND at > ? AND id < ? ORDER BY id OFFSET ? ROWS";

    public static void main(String[] arguments) throws SQLException {
        var url = "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres";
        try (var connection = DriverManager.getConnection(url, "app", "gcache")) {
            for (int index = 0; index < 16; index++) {
                connection.setAutoCommit(index % 2 == 0);
                try (var statement = connection.prepareStatement(SQL)) {
                    statement.setLong(1, 1);
                    statement.setString(2, "item%");
                    statement.setTimestamp(3, Timestamp.valueOf("2025-01-01 12:00:00"));
                    statement.setBigDecimal(4, new BigDecimal("8.5"));
                    statement.setInt(5, 0);
                    for (var rows = statement.executeQuery(); rows.next();) {
                        for (int column = 1; column <= 5; column++) {
                            System.out.println(rows.getMetaData().getColumnLabel(column) + " " + rows.getObject(column));
                        }
                    }
                }
            }
        }
    }
}
