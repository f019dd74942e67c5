// Package cmdline makes the command lines of all programs parse their values with package typed.
package cmdline

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// TypedValues returns the option that replaces kong's parsers for durations, times, whole numbers, booleans and enums.
// It also refuses control characters in environment variables and in the flags that have the type "path" or the
// placeholder DIR. A field can select one of these parsers with its type tag:
//
//   - "size" for an integer that holds bytes
//   - "percent" for an integer that may end in %
//   - "per-second" for a float64 that holds a pace
func TypedValues() kong.Option {
	options := []kong.Option{
		kong.TypeMapper(reflect.TypeFor[time.Duration](), mapper(converted(typed.ParseDuration))),
		kong.TypeMapper(reflect.TypeFor[time.Time](), mapper(converted(typed.ParseTime))),
		kong.KindMapper(reflect.Bool, boolMapper{}),
		kong.KindMapper(reflect.String, kong.MapperFunc(decodeString)),
		kong.NamedMapper("path", mapper(converted(parsePath))),
		kong.NamedMapper("size", mapper(integer(typed.ParseSize))),
		kong.NamedMapper("percent", mapper(integer(parsePercent))),
		kong.NamedMapper("per-second", mapper(converted(typed.ParsePerSecond))),
		kong.WithBeforeReset(checkEnvironment),
	}
	for kind := reflect.Int; kind <= reflect.Uint64; kind++ {
		options = append(options, kong.KindMapper(kind, mapper(integer(typed.ParseInt))))
	}
	return kong.OptionFunc(func(k *kong.Kong) error {
		for _, option := range options {
			if err := option.Apply(k); err != nil {
				return err
			}
		}
		return nil
	})
}

// Words returns the option that makes the flags of type T ignore case. The command validates their values.
func Words[T ~string]() kong.Option {
	return kong.TypeMapper(reflect.TypeFor[T](), mapper(converted(func(text string) (string, error) { return typed.Word(text), nil })))
}

// setter parses text into target, which is not a pointer.
type setter func(text string, target reflect.Value) error

// mapper returns a mapper that passes the next value to set.
func mapper(set setter) kong.MapperFunc {
	return func(ctx *kong.DecodeContext, target reflect.Value) error {
		var text string
		if err := ctx.Scan.PopValueInto("a", &text); err != nil {
			return err
		}
		if err := set(text, reflect.Indirect(target)); err != nil {
			return fmt.Errorf("invalid value %.200q: %w", text, err)
		}
		return nil
	}
}

func converted[T any](parse func(string) (T, error)) setter {
	return func(text string, target reflect.Value) error {
		value, err := parse(text)
		target.Set(reflect.ValueOf(value).Convert(target.Type()))
		return err
	}
}

// integer is like converted, and also checks that the number fits the field.
func integer(parse func(string) (int64, error)) setter {
	return func(text string, target reflect.Value) error {
		switch n, err := parse(text); {
		case err != nil:
			return err
		case target.CanInt() && !target.OverflowInt(n):
			target.SetInt(n)
		case n < 0:
			return errors.New("must not be negative")
		case target.CanUint() && !target.OverflowUint(uint64(n)):
			target.SetUint(uint64(n))
		default:
			return errors.New("the number is too large")
		}
		return nil
	}
}

func parsePercent(text string) (int64, error) {
	return typed.ParseInt(strings.TrimSuffix(strings.TrimSpace(text), "%"))
}

func parsePath(text string) (string, error) {
	if text == "-" { // stdin or stdout
		return text, nil
	}
	return kong.ExpandPath(text), typed.CheckLine(text)
}

func decodeString(ctx *kong.DecodeContext, target reflect.Value) error {
	switch v := ctx.Value; {
	case v.Enum != "":
		return mapper(converted(func(text string) (string, error) { return typed.ParseChoice(text, v.EnumSlice()...) }))(ctx, target)
	case v.Tag.PlaceHolder == "DIR" || v.Tag.PlaceHolder == "FILE":
		return mapper(converted(func(text string) (string, error) { return text, typed.CheckLine(text) }))(ctx, target)
	default:
		return ctx.Scan.PopValueInto("string", target.Addr().Interface())
	}
}

// boolMapper decodes a flag that needs no value.
type boolMapper struct{}

// Decode implements kong.Mapper.
func (boolMapper) Decode(ctx *kong.DecodeContext, target reflect.Value) error {
	if ctx.Scan.Peek().Type != kong.FlagValueToken {
		target.SetBool(true)
		return nil
	}
	// For --no-NAME, kong supplies a bool instead of text.
	ctx.Scan.PushTyped(fmt.Sprint(ctx.Scan.Pop().Value), kong.FlagValueToken)
	return mapper(converted(typed.ParseBool))(ctx, target)
}

// IsBool implements kong.BoolMapper.
func (boolMapper) IsBool() bool { return true }

// checkEnvironment checks the variables of the command's flags before kong reads them, because its errors quote the
// value, which may contain a password.
func checkEnvironment(ctx *kong.Context) error {
	for _, flag := range ctx.Flags() {
		if err := typed.CheckEnv(flag.Envs...); err != nil {
			return err
		}
	}
	return nil
}
