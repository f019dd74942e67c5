package config

import (
	"encoding/json"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// placeholder stands for a secret reference while a URL is parsed. URLs cannot contain braces in
// their password.
const placeholder = "waybill-secret-reference"

// parseURL parses a broker URL with placeholder in the place of each secret reference.
func parseURL(text string) (*url.URL, error) {
	text, err := secretref.Replace(text, func(string) (string, error) { return placeholder, nil })
	if err != nil {
		return nil, err
	}
	return url.Parse(text)
}

// checkReferences verifies that each secret reference in a URL is the whole password or, if inQuery
// is set, a whole query value. The other parts of a URL appear in logs and replies.
func checkReferences(text string, inQuery bool) error {
	misplaced := 0
	if _, err := secretref.Replace(text, func(string) (string, error) { misplaced++; return "", nil }); err != nil || misplaced == 0 {
		return err
	}
	if at, err := parseURL(text); err == nil && !strings.Contains(text, placeholder) {
		if password, _ := at.User.Password(); password == placeholder {
			misplaced--
		}
		for parameter := range strings.SplitSeq(at.RawQuery, "&") {
			if _, value, _ := strings.Cut(parameter, "="); inQuery && value == placeholder {
				misplaced--
			}
		}
	}
	if misplaced > 0 {
		return errors.New("a secret reference must be the whole password of a valid URL (user:{file:NAME}@host) or, for the custom adapter, a whole query value")
	}
	return nil
}

// ResolveSecrets returns the config of an adapter with each secret reference in its URLs replaced by
// the secret. It returns INVALID_ARGS if a reference cannot be resolved. The result must be passed
// only to the broker's driver.
func ResolveSecrets(a wire.Adapter, secrets secretref.Resolver) (json.RawMessage, error) {
	if !secretref.Contains(string(a.Config)) {
		return a.Config, nil
	}
	keys, err := ParseDocument(a.Config)
	if err != nil {
		return nil, err
	}
	for key, value := range keys {
		text, isText := value.(string)
		if !isText || !slices.Contains(secretKeys(), key) {
			continue
		}
		keys[key], err = secretref.Replace(text, func(reference string) (string, error) {
			secret, err := secrets.Resolve(reference)
			if strings.ContainsAny(secret, "\r\n\x00") {
				return "", protocol.Errorf(protocol.CodeInvalidArgs, "cannot resolve %s: its value must be a single line of text", reference)
			}
			return strings.ReplaceAll(url.QueryEscape(secret), "+", "%20"), err // valid in a password and in a query
		})
		if err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "key %s: %s", key, errorMessage(err))
		}
	}
	return keys.JSON(), nil
}
