;; Expressions that fail in both Batuta and Clojure.
09 1/0 1x "\q" \unknown {:a} {:a 1 :a 2} #(#(%)) #"(" unknown-name when
(+ 1 nil) (+ "a") (-) (/) (/ 1 0) (/ 1/2 0) (quot 1 0) (rem 1.0 0) (mod 1 0.0) (inc nil) (< 1 :a) (min) (even? 1.5) (zero? nil)
(numerator 1) (long 1e19) (int 2147483648) (long "1") (bigint ##NaN) (bit-and 1.0 1) (bit-and 1) (char -1) (parse-long 1) (parse-boolean nil)
(compare 1 "a") (sort [1 :a]) (count 1) (seq 1) (first :a) (nth [1] 1) (nth [1] -1) (nth {} 0) (nth '(1) 2) ([1] 1) (contains? '(1) 0)
(conj 1 2) (conj {} 1) (conj {} [1]) (assoc [] 1 0) (assoc [] :a 0) (assoc {} 1 2 3) (assoc '(1) 0 0) (dissoc [1] 0) (disj [1] 1) (hash-map 1)
(pop []) (pop ()) (peek #{1}) (subvec [1] 2) (subvec [1 2] 2 1) (subs "a" 2) (subs "ab" -1) (subs nil 0) (name nil) (keys [1])
(str/upper-case nil) (str/split "a" ",") (str/replace "a" #"a" "$1") (re-find "a" "a") (re-pattern "[") (format "%d" 1.5) (format "%s") (format "%q" 1)
(1 2) ("a") (nil) (:a) ({}) (inc) (inc 1 2) ((fn [a]) 1 2) ((fn [a & r])) (apply inc [1 2]) (apply +) (apply + 1) (reduce inc [])
(if) (if 1 2 3 4) (let [a]) (let a) (let [1 2]) (let [a/b 1]) (let [[a] 1] a) (let [[a] {:a 1}] a) (fn) (fn [& a b]) (fn ([a]) ([b]))
(loop [a 1] (recur)) (loop [] (inc (recur))) (cond 1) (case 1 2 3) (condp = 1 2 3) (assert nil) (assert false "message") `~@[1]
