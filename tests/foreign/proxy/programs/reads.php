<?php
// reads.php PORT: prints the results of the same reads, outside and inside transactions.
$database = new PDO("pgsql:host=127.0.0.1;port=$argv[1];dbname=postgres", "app", "gcache");
for ($index = 0; $index < 16; $index++) {
    $index % 2 && $database->beginTransaction();
    $statement = $database->prepare("SELECT id, name, at, took FROM items WHERE shelf = ? AND name LIKE ? ORDER BY id");
    $statement->execute([1, "item%"]);
    echo json_encode($statement->fetchAll(PDO::FETCH_ASSOC)), "\n";
    $index % 2 && $database->commit();
}
