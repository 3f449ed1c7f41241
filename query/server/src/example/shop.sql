-- The example database `shop`. Each value is a function of its row number, so every run generates the same data.
-- `n * 7919 % 10007` and similar expressions permute the row numbers; their prime factors are the seeds.
CREATE DATABASE shop;
USE shop;
BEGIN;

CREATE TABLE users (
    id INT PRIMARY KEY,
    name TEXT NOT NULL,
    email TEXT NOT NULL UNIQUE,
    joined DATE NOT NULL DEFAULT current_date,
    age INT
);
CREATE TABLE addresses (
    id INT PRIMARY KEY,
    user_id INT NOT NULL REFERENCES users ON DELETE CASCADE,
    street TEXT NOT NULL,
    city TEXT NOT NULL
);
CREATE COLLECTION products SCHEMA '{"required": ["name", "category", "price"]}';
CREATE INDEX products_category ON products ((doc ->> 'category'));
CREATE KEYSPACE stock;
CREATE TABLE orders (
    id INT PRIMARY KEY,
    user_id INT NOT NULL REFERENCES users,
    address_id INT NOT NULL REFERENCES addresses,
    status TEXT NOT NULL DEFAULT 'open' CHECK (status IN ('open', 'shipped', 'returned')),
    placed DATE NOT NULL DEFAULT current_date
);
CREATE INDEX orders_user ON orders (user_id);
CREATE TABLE order_items (
    order_id INT REFERENCES orders ON DELETE CASCADE,
    line INT,
    product_id TEXT NOT NULL REFERENCES products,
    quantity INT NOT NULL CHECK (quantity > 0),
    price NUMERIC(10, 2) NOT NULL,
    PRIMARY KEY (order_id, line)
);

INSERT INTO users
SELECT n, given || ' ' || family, lower(given) || n || '@example.com', CAST(CAST(20089 + n * 7919 % 365 AS INT) AS DATE),
    18 + n * 3001 % 10007 % 50
FROM (
    SELECT n,
        split_part('Ada Ben Cleo Dev Eva Femi Gus Hana Ivo Jun', ' ', 1 + n * 7919 % 10007 % 10) AS given,
        split_part('Abe Berg Costa Diaz Eze Fox Gill Holm Ito', ' ', 1 + n * 6007 % 10007 % 9) AS family
    FROM generate_series(1, 200) AS numbers (n)
) AS names;

-- User n has the addresses n and n + 200.
INSERT INTO addresses
SELECT n, 1 + (n - 1) % 200,
    (1 + n * 4001 % 97) || ' ' || split_part('Mill Park Station Harbour Oak', ' ', 1 + n * 3001 % 10007 % 5) || ' Road',
    split_part('Cairo Lagos Lima Lisbon Osaka Oslo Perth', ' ', 1 + n * 5003 % 10007 % 7)
FROM generate_series(1, 400) AS numbers (n);

INSERT INTO products
SELECT 'p' || n,
    CAST('{"name": "' || colour || ' ' || split_part('lamp desk kettle pan tent stove', ' ', 1 + kind)
    || '", "category": "' || split_part('office kitchen outdoor', ' ', 1 + kind / 2)
    || '", "price": ' || (5 + n * 7919 % 195) || '.50, "tags": ["' || colour
    || CASE WHEN n % 7 = 0 THEN '", "sale' ELSE '' END
    || '"], "size": {"width": ' || (10 + n * 31 % 90) || ', "height": ' || (10 + n * 53 % 70) || '}}' AS JSON)
FROM (
    SELECT n, n * 6007 % 10007 % 6 AS kind,
        split_part('red green blue black white', ' ', 1 + n * 4001 % 10007 % 5) AS colour
    FROM generate_series(1, 100) AS numbers (n)
) AS choices;

INSERT INTO stock (key, value)
SELECT 'p' || n, CAST('{"available": ' || (n * 3001 % 10007 % 40) || '}' AS JSON)
FROM generate_series(1, 100) AS numbers (n);

INSERT INTO orders
SELECT n, buyer, buyer + 200 * (n % 2),
    CASE WHEN n > 900 THEN 'open' WHEN n * 5003 % 10007 % 20 = 0 THEN 'returned' ELSE 'shipped' END,
    CAST(CAST(20454 + n / 6 AS INT) AS DATE)
FROM (SELECT n, 1 + n * n % 10007 * 7919 % 10007 % 200 AS buyer FROM generate_series(1, 1000) AS numbers (n)) AS buyers;

INSERT INTO order_items
SELECT n, line, products.id, 1 + (n + line) * 4001 % 10007 % 3, CAST(json_path_first(doc, '$.price') AS NUMERIC(10, 2))
FROM generate_series(1, 1000) AS numbers (n)
JOIN generate_series(1, 4) AS lines (line) ON line <= 1 + n * 3001 % 10007 % 4
JOIN products ON products.id = 'p' || (1 + (n * n + line) % 10007 * 6007 % 10007 % 100);

-- Each user follows up to six others. The square favours low ids, so that a few users have many followers.
CREATE TABLE follows (
    fan INT REFERENCES users ON DELETE CASCADE,
    idol INT REFERENCES users ON DELETE CASCADE,
    PRIMARY KEY (fan, idol)
);
INSERT INTO follows
SELECT DISTINCT fan, 1 + pick * pick / 200
FROM (
    SELECT fan, (fan * 7 + choice) * (fan + choice) * 4001 % 10007 % 200 AS pick
    FROM generate_series(1, 200) AS fans (fan)
    JOIN generate_series(1, 6) AS choices (choice) ON choice <= 2 + fan * 6007 % 10007 % 5
) AS picks
WHERE fan <> 1 + pick * pick / 200;
CREATE PROPERTY GRAPH social
    VERTEX TABLES (users LABEL User)
    EDGE TABLES (follows SOURCE KEY (fan) REFERENCES users DESTINATION KEY (idol) REFERENCES users LABEL FOLLOWS);

CREATE RDF STORE ontology WITH (entailment = 'rdfs');
SPARQL ontology $$
    PREFIX : <https://example.com/shop/>
    PREFIX rdfs: <http://www.w3.org/2000/01/rdf-schema#>
    INSERT DATA {
        :Household a :Family; rdfs:label "household" .
        :Appliance a :Family; rdfs:label "appliance"; rdfs:subClassOf :Household .
        :Furniture a :Family; rdfs:label "furniture"; rdfs:subClassOf :Household .
        :Camping a :Family; rdfs:label "camping" .
        :lamp a :Kind; rdfs:label "lamp"; rdfs:subClassOf :Appliance, :Furniture; :watts 9 .
        :desk a :Kind; rdfs:label "desk"; rdfs:subClassOf :Furniture .
        :kettle a :Kind; rdfs:label "kettle"; rdfs:subClassOf :Appliance; :watts 2200 .
        :pan a :Kind; rdfs:label "pan"; rdfs:subClassOf :Household .
        :tent a :Kind; rdfs:label "tent"; rdfs:subClassOf :Camping .
        :stove a :Kind; rdfs:label "stove"; rdfs:subClassOf :Appliance, :Camping .
    }
$$;

-- `CALL checkout(1, '{"p2": 2}')` places an order. The items of an order are back in stock while its status is `returned`.
CREATE MODULE sales AS $$
(defn one [query] (first (execute query)))

(defn add-stock [product quantity]
  (let [entry (some-> (one (from :stock (where (= :key product)))) :value json/parse)
        available (+ (get entry :available 0) quantity)]
    (if (neg? available)
      (error (str product " is out of stock"))
      (ok (upsert! :stock [:key] {:key product :value (assoc entry :available available)})))))

(defproc checkout [user-id cart :: String]
  (let [quantities (vals (json/parse cart))]
    (when-not (and (seq quantities) (every? #(and (int? %) (pos? %)) quantities))
      (? (error "a cart needs whole, positive quantities"))))
  (let [address (one (from :addresses (where (= :user_id user-id)) (order-by :id) (limit 1)))
        id (inc (or (:id (one (from :orders (aggregate {:id (max :id)})))) 0))]
    (insert! :orders {:id id :user_id user-id :address_id (:id address)})
    (doseq [[line [product quantity]] (map-indexed vector (json/parse cart))]
      (? (add-stock (name product) (- quantity)))
      (insert! :order_items {:order_id id :line (inc line) :product_id product :quantity quantity
                             :price (-> (one (from :products (where (= :id product)))) :doc :price)}))
    (one (from :order_items (where (= :order_id id)) (aggregate {:order (max :order_id) :total (sum (* :quantity :price))})))))

(deftrigger restock {:on :orders :when [:update]} [old new]
  (let [returns #(if (= "returned" (:status %)) 1 0)
        change (- (returns new) (returns old))]
    (when-not (zero? change)
      (doseq [item (execute (from :order_items (where (= :order_id (:id new)))))]
        (? (add-stock (:product_id item) (* change (:quantity item))))))))
$$;

-- The GraphQL subscription `stockChanges` shows the changes that the procedure and the trigger make.
CREATE CHANGEFEED FOR stock;

COMMIT;
