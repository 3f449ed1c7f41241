"""Generates well-typed programs in the language that Batuta and Clojure share.

A template names the type of each hole, such as `<int>`. `<a>` to `<d>` are variables, and `<int a:int>` is an integer
in whose scope `a` is an integer. Few names are used, so variables often shadow each other. No program fails, because
Clojure would not notice a failure in the unused part of a lazy sequence, and no result depends on the order of a map
or a set.
"""

import random
import re

DEPTH_MAX = 5
NAMES = ["x", "y", "z", "u", "v", "w", "key", "val"]
HOLE = re.compile(r"<([a-zT]+)((?: [a-d]:[a-zT]+)*)>")

LITERALS = {
    "int": ["0", "1", "-1", "2", "3", "7", "-12", "100", "4294967296", "9223372036854775807", "-9223372036854775807"],
    "small": ["0", "1", "2", "3", "5"],
    "exact": ["1/2", "-2/3", "22/7", "0", "4"],
    "decimal": ["9.50M", "0.50M", "-0.001M", "10M", "0.00M", "12345678901234567890.12M"],
    "float": ["0.5", "-1.25", "3.0", "0.1", "1e10", "1.5e-5"],
    "bool": ["true", "false"],
    "str": ['""', '"a"', '"Hello, World"', '" pad "', '"é-ü"', '"a1b22c333"', '"x\\ny\\"z"'],
    "kw": [":a", ":b", ":c", ":long-keyword-1", ":long-keyword-2"],
    "seq": ["()", "nil", "'(3 1 2)", "(range 40)", "[5 5 6]"],
    "vec": ["[]", "[1]", "[4 -2 9 4]", "(vec (range 33))"],
    "map": ["{}", "{:a 1}", "{:a 1 :b 2 :c 3}"],
    "set": ["#{}", "#{1 2 3}", "(set (range 0 200 3))"],
    "fn": ["inc", "dec", "-", "identity", "#(* % %)"],
    "any": ["nil", "\\a", "'sym", "[[1] {:k #{2}}]"],
}

# These produce a value of any type T. `identity` keeps Clojure from giving a loop variable a primitive type.
CONTROL = """
(if <any> <T> <T>)
(if-not <bool> <T> <T>)
(cond <bool> <T> <bool> <T> :else <T>)
(case <small> 0 <T> (1 2) <T> <T>)
(condp = <kw> :a <T> :b <T> <T>)
(do <any> <T>)
(let [<a> <int> <b> <vec a:int>] <T a:int b:vec>)
(let [<a> <T> <b> <str>] <T a:T b:str>)
(let [<a> <map> <b> <fn a:map>] <T a:map b:fn>)
(let [[<a> <b> & <c> :as <d>] (into [<int> <int>] <seq>)] <T a:int b:int c:seq d:vec>)
(let [{<a> :a [<b>] :v :or {<a> 9} :as <c>} (assoc <map> :v <vec>)] <T a:int b:any>)
(if-let [<a> (first <seq>)] <T a:int> <T>)
(if-some [<a> (get <map> <kw>)] <T a:int> <T>)
((fn [<a> <b>] <T a:T b:int>) <T> <int>)
((fn ([] <T>) ([<a> & <b>] <T a:int b:seq>)) <int> <int>)
(((fn [<a>] (fn [<b>] <T a:vec b:T>)) <vec>) <T>)
(apply (fn [& <a>] <T a:seq>) <seq>)
(loop [<a> 0 <b> (identity <T>)] (if (< <a> 2) (recur (inc <a>) <T a:int b:T>) <b>))
(loop [<a> (identity <T>) <b> (identity <T>) <c> 3] (if (pos? <c>) (recur <b> <a> (dec <c>)) <a>))
((fn <c> [<a> <b>] (if (pos? <a>) (<c> (dec <a>) <T b:T>) <b>)) 2 <T>)
(first [<T> <any>])
(:k {:k <T> :other <any>})
(as-> <T> <a> <T a:T>)
"""

TEMPLATES = {
    "int": """
        (+ <int> <int>) | (+ <int> <int> <int>) | (- <int> <int>) | (- <int>) | (* <int> <int>) | (inc <int>)
        (dec <int>) | (quot <int> 7) | (rem <int> -5) | (mod <int> -5) | (mod <int> 1000) | (min <int> <int>)
        (max <int> <int> <int>) | (count <seq>) | (count <str>) | (count <map>) | (count <set>) | (reduce + <seq>)
        (apply max 0 <seq>) | (reduce (fn [<a> <b>] (mod <int a:int b:int> 997)) <int> (take 4 <seq>))
        (nth <vec> <small> <int>) | (get <map> <kw> <int>) | (<kw> <map> <int>) | (or (last <seq>) <int>)
        (or (peek <vec>) <int>) | (<fn> <int>) | (-> <int> (- <int>) inc) | (->> <int> (- <int>) dec)
        (reduce + (vals <map>)) | (bit-xor <small> <small>)
        (reduce (fn [<a> <b>] (if <bool b:int> (reduced <a>) (+ <a> <b>))) 0 <seq>) | (quot <exact> 2/3)""",
    "small": "(long (mod <int> 6)) | (min 5 (count <seq>))",
    "exact": """
        (+ <exact> <exact>) | (- <int> <exact>) | (* <exact> <exact>) | (/ <int> 6) | (/ <exact> -3/4)
        (mod <exact> 3/2) | (rem <exact> -2/5) | (max <exact> <int>)""",
    "decimal": """
        (+ <decimal> <decimal>) | (- <int> <decimal>) | (- <decimal>) | (* <decimal> <decimal>) | (* <small> <decimal>)
        (/ <decimal> 8) | (/ <decimal> -25) | (inc <decimal>) | (abs <decimal>) | (bigdec <int>)""",
    "float": "(+ <float> <float>) | (- <float> <small>) | (* <float> 0.5) | (/ <float> 3) | (math/floor <float>)",
    "bool": """
        (< <int> <int>) | (<= <exact> <int> <int>) | (> <float> <small>) | (>= <int> <exact>) | (= <any> <any>)
        (= <seq> <vec>) | (not= <map> <map>) | (= <set> (set <seq>)) | (not <any>) | (and <bool> <bool>)
        (or <bool> <bool>) | (even? <int>) | (zero? <exact>) | (empty? <seq>) | (contains? <set> <int>)
        (contains? <map> <kw>) | (every? (fn [<a>] <bool a:int>) <seq>) | (str/includes? <str> <str>)
        (neg? (compare <str> <str>)) | (pos? (compare <vec> <vec>)) | (set/subset? <set> <set>)
        (< <decimal> <int>) | (== <decimal> <decimal>) | (integer? <decimal>)""",
    "str": """
        (str <int> <str> <kw>) | (str <exact>) | (str/upper-case <str>) | (str/trim <str>) | (str/reverse <str>)
        (str/join "," <seq>) | (name <kw>) | (apply str (take <small> <str>)) | (str/replace <str> "a" <str>)
        (str/replace <str> #"([a-z])(\\d*)" "$2$1") | (pr-str <str>) | (str (re-find #"\\d+" <str>))
        (str/join "/" (str/split <str> #"[ ,1]")) | (format "%3d:%s" <small> <str>) | (str/capitalize <str>)
        (format "%.2f" <decimal>) | (format "%.12f" <decimal>)""",
    "kw": '(keyword (str "k" <small>)) | (nth [:a :b :c] <small> :a)',
    "seq": """
        (map <fn> <seq>) | (map + <seq> <vec>) | (filter (fn [<a>] <bool a:int>) <seq>) | (remove odd? <seq>)
        (rest <seq>) | (next <vec>) | (cons <int> <seq>) | (concat <seq> <vec>) | (take <small> <seq>)
        (drop <small> <seq>) | (seq <vec>) | (take-while pos? <seq>) | (drop-while even? <seq>) | (reverse <seq>)
        (sort <seq>) | (sort > <seq>) | (sort <set>) | (sort-by (fn [<a>] (mod <a> 3)) <seq>) | (distinct <seq>)
        (dedupe <seq>) | (range <small> 9) | (conj <seq> <int>) | (repeat <small> <int>) | (interleave <seq> <seq>)
        (interpose <int> <seq>) | (flatten [(vec <seq>) [<vec>]])
        (mapcat (fn [<a>] [<a> <int a:int>]) (take 5 <seq>)) | (reductions + <seq>) | (butlast <seq>)
        (take-last 2 <seq>)
        (for [<a> (take 3 <seq>) <b> (take 3 <vec a:int>) :when <bool a:int b:int>] <int a:int b:int>)
        (map count (partition-by even? <seq>)) | (map first (partition 2 <seq>)) | (sort (vals <map>))
        (keep (fn [<a>] (when <bool a:int> <a>)) <seq>) | (map-indexed - <seq>) | (list <int> <int>)""",
    "vec": """
        [<int> <int>] | (vec <seq>) | (conj <vec> <int>) | (into <vec> <seq>) | (mapv <fn> <seq>)
        (filterv pos? <seq>) | (assoc (conj <vec> 0) 0 <int>) | (pop (conj <vec> 1 2))
        (update (conj <vec> 1) 0 <fn>) | (subvec (conj <vec> 1) 1)
        (let [<a> <vec>] (into (conj <a> <int a:vec>) <a>))""",
    "map": """
        {:a <int> :b <int>} | (assoc <map> <kw> <int>) | (dissoc <map> <kw>) | (merge <map> <map>)
        (frequencies [<kw> <kw>]) | (merge-with + <map> <map>) | (update <map> <kw> (fnil <fn> 0))
        (select-keys <map> [<kw> <kw>]) | (zipmap [<kw> <kw>] <seq>) | (update-vals <map> <fn>)
        (into {} (for [[<a> <b>] <map>] [<a> <int a:kw b:int>]))
        (let [<a> <map>] (merge-with - (assoc <a> <kw> <int a:map>) <a>))
        (cond-> <map> <bool> (assoc <kw> <int>))""",
    "set": """
        (set <seq>) | (conj <set> <int>) | (disj <set> <int>) | (into <set> <seq>) | (set/union <set> <set>)
        (set/difference <set> <set>) | (set/intersection <set> <set>) | (set (map <fn> <set>))""",
    "fn": "(fn [<a>] <int a:int>) | (comp <fn> <fn>) | (partial + <int>) | (constantly <int>)",
    "any": """
        <int> | <exact> | <float> | <bool> | <str> | <kw> | <seq> | <vec> | <map> | <set> | [<any> <any>]
        (and <any> <any>) | (or <any> <any>) | (when <bool> <any>) | (group-by odd? <seq>)
        (assoc-in {} [<kw> <small>] <any>) | (some (fn [<a>] (when <bool a:int> <a>)) <seq>)
        (partition-all 2 <seq>) | (split-at <small> <seq>) | <decimal>""",
}


class Generator:
    """Expands templates with the choices of one seed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def expression(self, kind: str, scope: dict[str, str], depth: int) -> str:
        if depth <= 0 or self.random.random() < 0.1:
            variables = [name for name, known in scope.items() if known == kind]
            use_variable = variables and self.random.random() < 0.8
            return self.random.choice(variables if use_variable else LITERALS[kind])
        choices = CONTROL if self.random.random() < 0.35 else TEMPLATES[kind]
        template = self.random.choice(re.split(r"\n\s*| \| ", choices.strip()))
        names = dict(zip("abcd", self.random.sample(NAMES, 4), strict=True))
        # A variable that a hole does not list may be shadowed there, with another type.
        shadowed = {name for letter, name in names.items() if f"<{letter}>" in template}
        outer = {name: known for name, known in scope.items() if name not in shadowed}

        def fill(hole: re.Match[str]) -> str:
            wanted, bound = hole[1].replace("T", kind), hole[2].replace("T", kind)
            if wanted in names:
                return names[wanted]
            inner = {names[variable[0]]: variable[2:] for variable in bound.split()}
            return self.expression(wanted, outer | inner, depth - self.random.choice([1, 1, 2]))

        return HOLE.sub(fill, template)


def generate(seed: int) -> str:
    generator = Generator(seed)
    return generator.expression(generator.random.choice([kind for kind in TEMPLATES if kind != "fn"]), {}, DEPTH_MAX)
