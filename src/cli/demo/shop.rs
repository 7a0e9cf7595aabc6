//! The demo's application: a shop's tables, and the statements of its pages. Pure.

pub(super) const SCHEMA: &str = include_str!("shop.sql");

/// As in the schema.
const PRODUCTS: u32 = 2_000;
const CATEGORIES: u32 = 20;

/// One page in this many places an order.
const PAGES_PER_ORDER: u32 = 20;

/// The page's product, and others of its category. Each is read separately, as an ORM would.
const CARDS: u32 = 12;

fn card(product: u32) -> String {
    format!(
        "SELECT p.name, p.cents, b.name, c.name, s.quantity FROM products p JOIN brands b ON b.id = p.brand \
         JOIN categories c ON c.id = p.category JOIN stock s ON s.product = p.id WHERE p.id = {product}"
    )
}

/// The one slow read of a page.
pub(super) fn best_sellers(category: u32) -> String {
    format!(
        "SELECT product, sum(quantity) FROM sales WHERE category = {category} \
         GROUP BY product ORDER BY sum(quantity) DESC, product LIMIT 5"
    )
}

/// The statements of the next product page, with literal arguments, as Django sends them. Low IDs are the most popular.
pub(super) fn page(rng: &mut fastrand::Rng) -> Vec<String> {
    let product = 1 + (rng.f64().powi(3) * f64::from(PRODUCTS)) as u32;
    let category = product % CATEGORIES;
    let order = (rng.u32(..PAGES_PER_ORDER) == 0).then(|| {
        format!(
            "BEGIN; INSERT INTO sales (product, category, quantity) VALUES ({product}, {category}, 50); \
             UPDATE stock SET quantity = quantity - 50 WHERE product = {product}; COMMIT"
        )
    });
    let reads = [
        format!("SELECT count(*), avg(stars) FROM reviews WHERE product = {product}"),
        format!(
            "SELECT o.id, o.name, o.cents, c.name FROM products p JOIN products o ON o.brand = p.brand \
             JOIN categories c ON c.id = o.category JOIN stock s ON s.product = o.id \
             WHERE p.id = {product} AND o.id <> p.id AND s.quantity > 0 ORDER BY o.cents, o.id LIMIT 4"
        ),
        best_sellers(category),
    ];
    let cards = (0..CARDS).map(|it| card(1 + (product - 1 + it * CATEGORIES) % PRODUCTS));
    order.into_iter().chain(cards).chain(reads).collect()
}
