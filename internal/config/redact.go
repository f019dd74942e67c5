package config

import (
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/redact"
)

// Redacted returns a JSON value with its password fields and URL passwords masked.
func Redacted(data json.RawMessage) json.RawMessage {
	if len(data) == 0 {
		return data
	}
	var value any
	if json.Unmarshal(data, &value) != nil || !strings.Contains(string(data), "://") && !strings.Contains(string(data), secretKey) {
		return data
	}
	return mustMarshal(redacted(value))
}

// RedactDifference masks the secrets in d.
func RedactDifference(d *protocol.ConfigDifference) {
	for _, value := range []*json.RawMessage{&d.Before, &d.After} {
		if *value != nil && strings.HasSuffix(d.Key, "."+secretKey) {
			*value = mustMarshal(redact.Mask)
		}
		*value = Redacted(*value)
	}
}

const secretKey = "password"

func redacted(value any) any {
	switch v := value.(type) {
	case map[string]any:
		for key, inner := range v {
			if _, isText := inner.(string); isText && key == secretKey {
				v[key] = redact.Mask
				continue
			}
			v[key] = redacted(inner)
		}
	case []any:
		for i, inner := range v {
			v[i] = redacted(inner)
		}
	case string:
		if strings.Contains(v, "://") {
			return redact.URL(v)
		}
	}
	return value
}
