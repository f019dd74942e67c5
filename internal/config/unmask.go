package config

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// Edit returns the result of a client's change to d: the merge of both, or only the change if
// replace is set. It modifies neither document.
//
// Clients see only masked secrets, so a broker URL that equals the masked form of the same key in d
// keeps its value. Edit returns INVALID_ARGS for any other masked URL, and if a secret that the
// change does not spell out would be sent to another address.
func (d Document) Edit(change Document, replace bool) (Document, error) {
	base := d
	if replace {
		base = Document{}
	}
	edited, err := ParseDocument(base.Merge(change).JSON()) // a deep copy
	if err != nil {
		return nil, err
	}
	stored, given, all := d.brokerOptions(), change.brokerOptions(), edited.brokerOptions()
	for _, at := range slices.Sorted(maps.Keys(all)) {
		if err := all[at].keepSecrets(at, stored[at], given[at]); err != nil {
			return nil, err
		}
	}
	return edited, nil
}

// options is the config section of an adapter or broker.
type options map[string]any

// brokerOptions returns the config sections of the adapter and the brokers, by key path.
func (d Document) brokerOptions() map[string]options {
	all := map[string]options{}
	add := func(at string, entry any) {
		keys, _ := entry.(map[string]any)
		all[join(at, choiceConfig)], _ = keys[choiceConfig].(map[string]any)
	}
	add("adapter", d["adapter"])
	brokers, _ := d["brokers"].(map[string]any)
	for name, entry := range brokers {
		add(join("brokers", name), entry)
	}
	return all
}

func (o options) text(key string) string {
	text, _ := o[key].(string)
	return text
}

// keepSecrets replaces the masked values in o, the section at the path at, with the stored ones.
// given holds the keys that the client sent.
func (o options) keepSecrets(at string, stored, given options) error {
	for _, key := range slices.Sorted(maps.Keys(o)) {
		text := o.text(key)
		if text != redact.Mask && (!strings.Contains(text, "://") || !redact.IsMasked(text)) {
			continue
		}
		if stored[key] == nil || redactValue(join(at, key), stored.text(key)) != text {
			return protocol.Errorf(protocol.CodeInvalidArgs,
				"key %s: the URL contains the mask %s and differs from the stored URL of this key; a masked secret is kept only if the URL is unchanged, so give the real value or a secret reference", join(at, key), redact.Mask)
		}
		o[key] = stored[key]
	}
	// Pulsar and Artemis also send the secret of url to admin_url, and a custom driver decides what url means.
	address := o.text("url")
	isKept := redact.URL(address) != address && given.text("url") != address
	if isKept && o.recipients() != stored.recipients() {
		return protocol.Errorf(protocol.CodeInvalidArgs,
			"key %s: changing admin_url or driver would send the stored secret of url elsewhere; set url too, with the real value or a secret reference", at)
	}
	return nil
}

// recipients returns the options other than url that determine who receives the secret of url.
func (o options) recipients() [2]string {
	admin := o.text("admin_url")
	if !strings.HasPrefix(strings.ToLower(o.text("url")), "stomp") { // Artemis has no default
		admin = cmp.Or(admin, DefaultPulsarAdminURL)
	}
	return [2]string{admin, o.text("driver")}
}
