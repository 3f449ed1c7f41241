// This file encodes the parameters of statements, and finds values that JSON would silently change.

package pyralog

import (
	"database/sql/driver"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"time"
	"unicode/utf8"
)

// nestingMax ends the search in a cyclic value. It is far above the nesting that the server accepts.
const nestingMax = 1000

// encodeParameter returns the JSON form of a value, which keeps its type and its digits.
func encodeParameter(parameter any, language Language) (_ any, err error) {
	value := reflect.ValueOf(parameter)
	if valuer, ok := parameter.(driver.Valuer); ok && !(value.Kind() == reflect.Pointer && value.IsNil()) {
		if parameter, err = valuer.Value(); err != nil {
			return nil, err
		}
		value = reflect.ValueOf(parameter)
	}
	switch kind := value.Kind(); {
	case !value.IsValid(), kind == reflect.Pointer && value.IsNil():
		return nil, nil
	case kind == reflect.Pointer:
		return encodeParameter(value.Elem().Interface(), language)
	case value.Type() == reflect.TypeFor[Decimal]():
		return object{"decimal": parameter}, nil
	case value.Type() == reflect.TypeFor[time.Time]():
		return object{"timestamp": strconv.FormatInt(parameter.(time.Time).UnixMicro(), 10)}, nil
	case kind == reflect.Bool:
		return value.Bool(), nil
	case kind == reflect.String:
		return value.String(), nil
	case value.CanInt():
		return object{"int": strconv.FormatInt(value.Int(), 10)}, nil
	case value.CanUint() && value.Uint() <= math.MaxInt64:
		return object{"int": strconv.FormatUint(value.Uint(), 10)}, nil
	case value.CanUint():
		return object{"decimal": strconv.FormatUint(value.Uint(), 10)}, nil
	case value.CanFloat():
		return object{"float": strconv.FormatFloat(value.Float(), 'g', -1, 64)}, nil
	case isBytes(value) && value.IsNil():
		return nil, nil
	case isBytes(value):
		return object{"bytes": value.Bytes()}, nil
	case kind != reflect.Slice && kind != reflect.Array && kind != reflect.Map:
		return nil, fmt.Errorf("the type %T is not supported", parameter)
	case language != Cypher:
		return nil, fmt.Errorf("only Cypher accepts a list or a map, such as %T", parameter)
	case contains(value, func(it reflect.Value) bool { return it.Kind() == reflect.Struct }, nestingMax):
		return nil, fmt.Errorf("the %T contains a struct or a cycle", parameter)
	}
	return object{"json": parameter}, nil
}

func isBytes(value reflect.Value) bool {
	return value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8
}

// isInvalidText reports a string in which JSON would replace bytes with U+FFFD.
func isInvalidText(value reflect.Value) bool {
	return value.Kind() == reflect.String && !utf8.ValidString(value.String())
}

// contains reports whether the value or one of its parts matches, or is nested deeper than depth.
func contains(value reflect.Value, matches func(reflect.Value) bool, depth int) bool {
	if depth == 0 || matches(value) {
		return true
	}
	search := func(part reflect.Value) bool { return contains(part, matches, depth-1) }
	switch kind := value.Kind(); {
	case kind == reflect.Pointer, kind == reflect.Interface:
		return search(value.Elem())
	case kind == reflect.Map, kind == reflect.Array, kind == reflect.Slice && !isBytes(value):
		for key, part := range value.Seq2() {
			if search(key) || search(part) {
				return true
			}
		}
	case kind == reflect.Struct:
		for field, part := range value.Fields() {
			if field.IsExported() && field.Tag.Get("json") != "-" && search(part) {
				return true
			}
		}
	}
	return false
}
