package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/redact"
)

// configOf reads the configuration of an adapter of that name over its defaults, which
// are the answer with false if another is chosen.
func configOf[C any](name string, a protocol.Adapter, c C) (C, bool) {
	if a.Name != name {
		return c, false
	}
	read := len(a.Config) == 0 || json.Unmarshal(a.Config, &c) == nil
	return c, read
}

// atSignAfterHost matches a URL in which part of a password may have been parsed as the host
// or path, both of which are printed.
var atSignAfterHost = regexp.MustCompile(`://.*[/?#].*@`)

// addressOf refuses what is no address of these schemes.
func addressOf(example string, schemes ...string) func(text string) error {
	return func(text string) error {
		at, err := url.Parse(text)
		if strings.Contains(text, "@") && (err != nil || at.User == nil || atSignAfterHost.MatchString(text)) {
			return fmt.Errorf("it is an address such as %s, with / ? # %% and @ written as %%2F %%3F %%23 %%25 and %%40 in its password", example)
		}
		if err == nil {
			switch {
			case redact.IsMasked(text):
				return errors.New("its password is the mask that config show has for one, or another part is masked: replace each xxxxx with the real value")
			case strings.Contains(at.Host, ","):
				return errors.New("it names several hosts: name one, or one that stands for all of them")
			case at.Port() != "" && !isPort(at.Port()):
				return fmt.Errorf("its port is %s: a port is a number from 1 to %d", at.Port(), math.MaxUint16)
			case at.Hostname() != "" && slices.Contains(schemes, at.Scheme):
				return nil
			}
		}
		return fmt.Errorf("it is an address such as %s", example)
	}
}

func isPort(text string) bool {
	n, err := strconv.Atoi(text)
	return err == nil && n > 0 && n <= math.MaxUint16
}

// serverOf splits the address that is the value of a key: scheme, host and port are the
// server. An address that names no port means the one of plain connections, or of those
// over TLS.
func serverOf(key, address, plain, tls string) (server, path string, err error) {
	at, err := url.Parse(address)
	if err != nil {
		return "", "", protocol.Errorf(protocol.CodeInvalidArgs, "%s is no address", key)
	}
	port := plain
	if isTLS[at.Scheme] {
		port = tls
	}
	return at.Scheme + "://" + net.JoinHostPort(at.Hostname(), cmp.Or(at.Port(), port)), at.Path, nil
}

var isTLS = map[string]bool{"amqps": true, "stomps": true, "rediss": true, "pulsar+ssl": true}
