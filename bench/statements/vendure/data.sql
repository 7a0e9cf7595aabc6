-- Fills the schema of a new Vendure installation, which has channel 1, stock location 1, user 1 and customer role 2.
BEGIN;
CREATE TEMPORARY TABLE p AS
SELECT n, words('name' || n, 3) AS name, 'product-' || n AS slug, words('text' || n, 20) AS description,
    500 + pick('price' || n, 9000) AS price
FROM generate_series(1, :products) n;
CREATE TEMPORARY TABLE v AS
SELECT (n - 1) * :variants + size AS id, n, size, name || ' size ' || size AS name, 'SKU' || n || 'S' || size AS sku
FROM p, generate_series(1, :variants) size;
-- The collection of facet value `id` has the ID `id + 1`, after the root.
CREATE TEMPORARY TABLE fv AS
SELECT (facet - 1) * :values_per_facet + k AS id, facet
FROM generate_series(1, :facets) facet, generate_series(1, :values_per_facet) k;
CREATE TEMPORARY TABLE pf AS
SELECT n, facet, (facet - 1) * :values_per_facet + 1 + pick(n || '/' || facet, :values_per_facet) AS id
FROM p, generate_series(1, :facets) facet;

INSERT INTO zone (id, name) VALUES (1, 'Everywhere');
INSERT INTO tax_category (id, name, "isDefault") VALUES (1, 'Standard', true);
INSERT INTO tax_rate (name, enabled, value, "categoryId", "zoneId") VALUES ('Standard', true, 20, 1, 1);
UPDATE channel SET "defaultTaxZoneId" = 1, "defaultShippingZoneId" = 1;

INSERT INTO asset (id, type, "mimeType", width, height, "fileSize", source, preview)
SELECT n, 'IMAGE', 'image/jpeg', 600, 600, 50000, 'source/' || n || '.jpg', 'preview/' || n || '.jpg' FROM p;
INSERT INTO asset_translation ("languageCode", name, "baseId") SELECT 'en', n || '.jpg', n FROM p;
INSERT INTO asset_channels_channel SELECT n, 1 FROM p;

INSERT INTO facet (id, code) SELECT n, 'facet-' || n FROM generate_series(1, :facets) n;
INSERT INTO facet_translation ("languageCode", name, "baseId") SELECT 'en', code, id FROM facet;
INSERT INTO facet_channels_channel SELECT id, 1 FROM facet;
INSERT INTO facet_value (id, code, "facetId") SELECT id, 'value-' || id, facet FROM fv;
INSERT INTO facet_value_translation ("languageCode", name, "baseId") SELECT 'en', code, id FROM facet_value;
INSERT INTO facet_value_channels_channel SELECT id, 1 FROM fv;

INSERT INTO product (id, "featuredAssetId") SELECT n, n FROM p;
INSERT INTO product_translation ("languageCode", name, slug, description, "baseId")
SELECT 'en', name, slug, description, n FROM p;
INSERT INTO product_channels_channel SELECT n, 1 FROM p;
INSERT INTO product_asset ("assetId", position, "productId") SELECT n, 0, n FROM p;
INSERT INTO product_facet_values_facet_value SELECT n, id FROM pf;

INSERT INTO product_option_group (id, code) SELECT n, 'size-' || n FROM p;
INSERT INTO product_option_group_translation ("languageCode", name, "baseId") SELECT 'en', 'Size', n FROM p;
INSERT INTO product_option_group_channels_channel SELECT n, 1 FROM p;
INSERT INTO product_option_groups_product_option_group SELECT n, n FROM p;
INSERT INTO product_option (id, code, "groupId") SELECT id, 'size-' || size, n FROM v;
INSERT INTO product_option_translation ("languageCode", name, "baseId") SELECT 'en', 'Size ' || size, id FROM v;
INSERT INTO product_option_channels_channel SELECT id, 1 FROM v;

INSERT INTO product_variant (id, sku, "taxCategoryId", "productId") SELECT id, sku, 1, n FROM v;
INSERT INTO product_variant_translation ("languageCode", name, "baseId") SELECT 'en', name, id FROM v;
INSERT INTO product_variant_channels_channel SELECT id, 1 FROM v;
INSERT INTO product_variant_options_product_option SELECT id, id FROM v;
INSERT INTO product_variant_price ("currencyCode", "channelId", price, "variantId")
SELECT 'USD', 1, price, id FROM v JOIN p USING (n);
INSERT INTO stock_level ("stockOnHand", "stockAllocated", "productVariantId", "stockLocationId")
SELECT 50 + pick('stock' || id, 50), 0, id, 1 FROM v;

-- The first facet's collections form the menu. Each other collection is below one of them.
INSERT INTO collection (id, "isRoot", position, filters) VALUES (1, true, 0, '[]');
INSERT INTO collection (id, position, filters, "inheritFilters", "parentId", "featuredAssetId")
SELECT id + 1, id, format('[{"code":"facet-value-filter","args":[{"name":"facetValueIds","value":"[%s]"}]}]', id),
    false, CASE facet WHEN 1 THEN 1 ELSE 2 + (id - 1) % :values_per_facet END, id
FROM fv;
INSERT INTO collection_translation ("languageCode", name, slug, description, "baseId")
SELECT 'en', words('collection' || id, 2), 'collection-' || id, words('about' || id, 20), id FROM collection;
INSERT INTO collection_channels_channel SELECT id, 1 FROM collection;
INSERT INTO collection_closure
SELECT DISTINCT unnest(ARRAY[1, coalesce("parentId", 1), id]), id FROM collection;
INSERT INTO collection_product_variants_product_variant SELECT pf.id + 1, v.id FROM v JOIN pf USING (n);

INSERT INTO search_index_item ("languageCode", enabled, "productName", "productVariantName", description, slug, sku,
    "facetIds", "facetValueIds", "collectionIds", "collectionSlugs", "channelIds", "productPreview",
    "productVariantPreview", "productVariantId", "channelId", "productId", "productAssetId", price, "priceWithTax")
SELECT 'en', true, p.name, v.name, description, slug, sku, facets, facet_values, collections, slugs, '1',
    'preview/' || n || '.jpg', '', id, 1, n, n, price, price * 1.2
FROM v JOIN p USING (n) JOIN (
    SELECT n, string_agg(facet::text, ',') AS facets, string_agg(id::text, ',') AS facet_values,
        string_agg((id + 1)::text, ',') AS collections, string_agg('collection-' || id + 1, ',') AS slugs
    FROM pf GROUP BY n) lists USING (n)
ORDER BY id;

INSERT INTO "user" (identifier, verified) SELECT 'user' || n || '@example.com', true FROM generate_series(1, :customers) n;
INSERT INTO authentication_method (identifier, "passwordHash", type, "userId")
SELECT identifier, :'password', 'NativeAuthenticationMethod', id FROM "user" WHERE id > 1;
INSERT INTO user_roles_role SELECT id, 2 FROM "user" WHERE id > 1;
INSERT INTO customer ("firstName", "lastName", "emailAddress", "userId")
SELECT words('first' || id, 1), words('last' || id, 1), identifier, id FROM "user" WHERE id > 1;
INSERT INTO customer_channels_channel SELECT id, 1 FROM customer;
COMMIT;
