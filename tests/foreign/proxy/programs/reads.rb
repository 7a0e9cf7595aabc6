# reads.rb PORT: prints the results of the same reads, outside and inside transactions.
require "pg"

SQL = "SELECT id, name, at, took FROM items WHERE shelf = $1 AND name LIKE $2 ORDER BY id"
connection = PG.connect("postgres://app:gcache@127.0.0.1:#{ARGV[0]}/postgres")
# As in Rails.
connection.exec("SET intervalstyle = iso_8601; SET client_min_messages = warning; SET SESSION timezone TO 'UTC'")
connection.prepare("a1", SQL)
8.times do
  p connection.exec_params(SQL, [1, "item%"]).to_a
  connection.transaction { p connection.exec_prepared("a1", [1, "item%"]).to_a }
end
