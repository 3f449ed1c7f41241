;; Evaluates each line of standard input, and reports a failure on standard error, as `pyralog batuta repl` does.
(ns user
  (:refer-clojure :exclude [+ - * inc dec])
  (:require [clojure.math :as math] [clojure.set :as set] [clojure.string :as str]))

;; Batuta's integers grow where Clojure's default operators throw.
(def + +')
(def - -')
(def * *')
(def inc inc')
(def dec dec')

(doseq [line (line-seq (java.io.BufferedReader. *in*))]
  (try
    (eval (read-string line))
    (catch Throwable failure
      (binding [*out* *err*] (println "error:" (ex-message failure))))))
