package exactjson

import (
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
)

// maxFloatDigits is the number of significant digits that identify any float64.
const maxFloatDigits = 17

func encodeScalar(b []byte, v reflect.Value) ([]byte, error) {
	switch {
	case v.Kind() == reflect.Bool:
		return strconv.AppendBool(b, v.Bool()), nil
	case v.CanInt():
		return strconv.AppendInt(b, v.Int(), 10), nil
	case v.CanUint():
		return strconv.AppendUint(b, v.Uint(), 10), nil
	case v.CanFloat():
		return encodeFloat(b, v.Float(), v.Type().Bits())
	case v.Kind() != reflect.String:
		return nil, unsupported(v.Type())
	case v.Type() == numberType:
		text := v.String()
		if !isValid([]byte(text)) || strings.TrimSpace(text) != text || kindOf([]byte(text)) != kindNumber {
			return nil, errors.New("the json.Number is not a number")
		}
		return append(b, text...), nil
	default:
		return encodeString(b, v.String())
	}
}

func encodeString(b []byte, text string) ([]byte, error) {
	b, err := jsontext.AppendQuote(b, text)
	if err != nil {
		return nil, errors.New("the string is not valid UTF-8: use []byte for binary data")
	}
	return b, nil
}

func encodeFloat(b []byte, f float64, bits int) ([]byte, error) {
	switch {
	case math.IsNaN(f) || math.IsInf(f, 0):
		return nil, errors.New("JSON has no NaN or infinity")
	case f == 0 && math.Signbit(f):
		return append(b, "-0.0"...), nil // other languages read -0 as an integer, which has no sign
	case f == math.Trunc(f) && math.Abs(f) < 1<<53:
		return strconv.AppendInt(b, int64(f), 10), nil
	default: // a larger whole number gets an exponent, so that no reader takes its rounded digits for an integer
		return strconv.AppendFloat(b, f, 'g', -1, bits), nil
	}
}

func decodeScalar(data []byte, v reflect.Value) error {
	switch {
	case v.Kind() == reflect.Bool:
		v.SetBool(data[0] == 't')
		return expect(data, kindBoolean)
	case v.Type() == numberType:
		v.SetString(string(data))
		return expect(data, kindNumber)
	case v.Kind() == reflect.String:
		text, err := parseString(data)
		v.SetString(text)
		return err
	case !v.CanInt() && !v.CanUint() && !v.CanFloat():
		return unsupported(v.Type())
	case kindOf(data) == kindNumber && !setNumber(string(data), v):
		return inexact(v.Type())
	default:
		return expect(data, kindNumber)
	}
}

// dynamicScalar returns a value that is neither an array nor an object as an empty interface receives it.
func dynamicScalar(data []byte) (value any, _ error) {
	switch kindOf(data) {
	case kindString:
		return parseString(data)
	case kindBoolean:
		value = data[0] == 't'
	case kindNumber:
		f, isExact := parseFloat(string(data), 64)
		if !isExact {
			return nil, inexact(reflect.TypeFor[float64]())
		}
		value = f
	default:
	}
	return value, nil
}

func inexact(t reflect.Type) error { return fmt.Errorf("%v cannot hold the number exactly", t) }

// setNumber stores a JSON number in v, and reports whether it fits.
func setNumber(text string, v reflect.Value) bool {
	switch bits := v.Type().Bits(); {
	case v.CanInt():
		n, err := strconv.ParseInt(strings.TrimSuffix(text, ".0"), 10, bits)
		v.SetInt(n)
		return err == nil
	case v.CanUint():
		n, err := strconv.ParseUint(strings.TrimSuffix(text, ".0"), 10, bits)
		v.SetUint(n)
		return err == nil
	default:
		f, isExact := parseFloat(text, bits)
		v.SetFloat(f)
		return isExact
	}
}

// parseFloat returns the nearest float of the given size, and reports whether the JSON number is a way to write it.
func parseFloat(text string, bits int) (f float64, isExact bool) {
	f, err := strconv.ParseFloat(text, bits)
	switch {
	case err != nil:
		return 0, false
	case !strings.ContainsAny(text, ".eE"):
		return f, math.Abs(f) < 1<<24 || text == strconv.FormatFloat(f, 'f', 0, 64)
	}
	wide := f
	if bits < 64 {
		wide, _ = strconv.ParseFloat(text, 64)
	}
	if f != 0 && f == wide && (len(text) <= maxFloatDigits+1 || len(significantDigits(text)) <= maxFloatDigits) {
		return f, true // the sender may have printed more digits than necessary
	}
	return f, significantDigits(text) == significantDigits(strconv.FormatFloat(f, 'e', -1, bits))
}

func significantDigits(number string) string {
	mantissa, _, _ := strings.Cut(strings.ToLower(number), "e")
	return strings.Trim(strings.Replace(mantissa, ".", "", 1), "-0")
}
