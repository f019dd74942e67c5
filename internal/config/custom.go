package config

import (
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// customKeys returns the keys of the custom adapter, which selects a broker driver by name. Only
// the router service knows which drivers exist, so it checks the name when the configuration is
// applied.
func customKeys() []Key {
	return slices.Concat([]Key{
		{Name: "driver", Required: true, Check: checkDriverName, Doc: "Name of a driver that is compiled into the routers, as listed by waybill broker capabilities."},
		{Name: "url", Required: true, Secret: true, Check: urlValidator("scheme://host:1234"), Doc: "URL of the broker. Driver-specific options go in the query string."},
	}, tlsKeys(), durableKeys())
}

func checkDriverName(name string) error {
	if example := kindOf(name).example; example != "" {
		return fmt.Errorf("must not be the name of an adapter: configure that adapter directly, for example %s", example)
	}
	return scope.CheckToken(name)
}

// DriverName returns the name of the driver that an adapter selects.
func DriverName(a wire.Adapter) string {
	if a.Name == AdapterCustom {
		return textOption(a, "driver")
	}
	return a.Name
}

// customLocation identifies a broker by its URL without credentials and query, and by its driver.
func customLocation(a wire.Adapter) (string, error) {
	at, err := parseURL(textOption(a, "url"))
	if err != nil {
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "url is not a valid URL")
	}
	address := at.Scheme + "://" + at.Host + at.Path
	if masked := redact.URL(address); masked != address { // the path may contain a token
		address = uniqueName(masked, address)
	}
	return fmt.Sprintf("%s (%s)", address, textOption(a, "driver")), nil
}
