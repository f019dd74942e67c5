package cli

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"strconv"
	"strings"
	"sync"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/optiontext"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// optionsGroup is the help section of optionFlags.
const optionsGroup = "options"

// optionFlags has a flag for each of the protocol.QueueOptions. newParser initializes it.
type optionFlags struct {
	Values any `embed:""` // points to an optionFlagsType, whose JSON form holds the flags that are set
}

// optionFlagsType returns a struct type with a field for each option, because kong reads flags only from struct tags.
var optionFlagsType = sync.OnceValue(func() reflect.Type {
	definitions := protocol.OptionDefinitions()
	fields := make([]reflect.StructField, len(definitions))
	for i, d := range definitions {
		fields[i] = optionFlag(d)
	}
	return reflect.StructOf(fields)
})

func optionFlag(d protocol.OptionDefinition) reflect.StructField {
	var value any
	var tags string
	switch d.Type.Form {
	case protocol.FormBoolean:
		value, tags = new(bool), `negatable:""`
	case protocol.FormInteger:
		value, tags = new(int64), `placeholder:"N"`
	case protocol.FormDuration:
		value, tags = new(config.DurationMs), `placeholder:"TIME"`
	case protocol.FormSize:
		value, tags = new(int64), `placeholder:"BYTES" type:"size"`
	case protocol.FormChoice:
		value, tags = new(string), fmt.Sprintf(`placeholder:"CHOICE" enum:%q`, strings.Join(d.Type.Choices, ","))
	case protocol.FormPayloadField:
		value, tags = "", `placeholder:"FIELD"`
	case protocol.FormRate:
		value, tags = "", `placeholder:"N/TIME"`
	case protocol.FormRetention:
		value, tags = "", `placeholder:"TIME"`
	}
	help := strings.Replace(optiontext.Flag.Describe(d), "s ", " ", 1) // makes the first verb an imperative
	tags += fmt.Sprintf(` json:"%s,omitempty" name:%q help:%q`, d.Name, strings.TrimPrefix(optiontext.Flag.Name(d), "--"), help)
	return reflect.StructField{Name: optiontext.GoField.Name(d), Type: reflect.TypeOf(value), Tag: reflect.StructTag(tags)}
}

func (f optionFlags) isEmpty() bool { return reflect.ValueOf(f.Values).Elem().IsZero() }

// addTo adds the flags that are set to patch, and makes all of its values canonical.
func (f optionFlags) addTo(patch wire.OptionPatch) error {
	encoded, err := json.Marshal(f.Values)
	if err != nil {
		return err
	}
	var given wire.OptionPatch
	err = json.Unmarshal(encoded, &given)
	if given["group_field"] != nil || given["serial"] != nil {
		patch["type"] = json.RawMessage(`"` + protocol.TypeFIFO + `"`) // --type replaces it
	}
	maps.Copy(patch, given)
	clientwire.CanonicalizeOptions(patch)
	return err
}

// parse returns the options that the flags set, or INVALID_ARGS.
func (f optionFlags) parse() (o protocol.QueueOptions, err error) {
	patch := wire.OptionPatch{}
	if err := f.addTo(patch); err != nil {
		return o, err
	}
	return patch.Apply(o)
}

// printField prints a labeled value, unless the value is empty.
func (a *app) printField(label, value string) {
	if value != "" {
		a.printf("%-17s %s", label, value)
	}
}

// printOptions prints the options that are set, one per line.
func (a *app) printOptions(o protocol.QueueOptions) {
	for name, value := range o.All() {
		name, isDuration := strings.CutSuffix(name, "_ms")
		if ms, err := strconv.ParseInt(value, 10, 64); isDuration && err == nil {
			value = milliseconds(ms)
		}
		a.printField(strings.ReplaceAll(name, "_", " "), value)
	}
}
