package client

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// parseReceipt decodes the reply to a publish. It reuses equal strings from previous to avoid
// allocations.
func parseReceipt(msg *nats.Msg, previous *Receipt) (*Receipt, error) {
	if msg.Header.Get(protocol.HeaderStatus) != "" {
		return nil, errNoRouter
	}
	// This runs once per message, so try the fast parser before encoding/json.
	if r := readReceipt(msg.Data, previous); r != nil {
		return r, nil
	}
	var reply struct {
		Receipt
		Error json.RawMessage `json:"error"`
	}
	if err := json.Unmarshal(msg.Data, &reply); err != nil {
		return nil, protocol.Errorf(protocol.CodeInternal, "invalid reply to a publish: %v", err)
	}
	if len(reply.Error) == 0 {
		return &reply.Receipt, nil
	}
	if e := protocol.ParseErrorBody(msg.Data); e != nil {
		if e.Code == protocol.CodeInvalidArgs && strings.HasPrefix(e.Message, "wrong shard") {
			return nil, errResharded
		}
		return nil, e
	}
	return nil, protocol.Errorf(protocol.CodeInternal, "the publish was rejected: %s", reply.Error)
}

// readReceipt is the fast path of parseReceipt. It returns nil unless b is a compact JSON object
// with only Receipt fields and unescaped ASCII strings.
func readReceipt(b []byte, previous *Receipt) *Receipt {
	r := &Receipt{}
	before := byte('{')
	for len(b) > 0 && b[0] == before {
		var name, value []byte
		var ok bool
		if name, value, b, ok = cutField(b[1:]); !ok || !setField(r, name, value, previous) {
			return nil
		}
		if len(b) == 1 && b[0] == '}' {
			return r
		}
		before = ','
	}
	return nil
}

// setField sets one field of r. It returns false for an unknown field or invalid value.
func setField(r *Receipt, name, value []byte, previous *Receipt) bool {
	switch string(name) {
	case "stream":
		return setString(&r.Stream, value, previous.Stream)
	case "seq":
		return setNumber(&r.Seq, value)
	case "duplicate":
		r.Duplicate = string(value) == "true"
		return r.Duplicate
	case "message_id":
		return setString(&r.MessageID, value, "")
	case "broker":
		return setString(&r.Broker, value, previous.Broker)
	case "durability":
		return setString(&r.Durability, value, previous.Durability)
	case "listeners":
		var n uint64
		ok := setNumber(&n, value)
		r.Listeners = int(n)
		return ok
	default:
		return false
	}
}

// setString stores a quoted value in *to. It reuses previous if that is equal, to avoid an
// allocation.
func setString(to *string, value []byte, previous string) bool {
	if value[0] != '"' {
		return false
	}
	if word := value[1 : len(value)-1]; string(word) == previous {
		*to = previous
	} else {
		*to = string(word)
	}
	return true
}

func setNumber(to *uint64, value []byte) (ok bool) {
	n, err := strconv.ParseUint(string(value), 10, 63)
	*to = n
	return err == nil
}

// cutField splits the leading name and value off b. A string value keeps its quotes.
func cutField(b []byte) (name, value, rest []byte, ok bool) {
	quoted, b, ok := cutString(b)
	if !ok || len(b) < 2 || b[0] != ':' {
		return nil, nil, nil, false
	}
	name, b = quoted[1:len(quoted)-1], b[1:]
	if b[0] == '"' {
		value, rest, ok = cutString(b)
		return name, value, rest, ok
	}
	n := bytes.IndexAny(b, ",}")
	if n < 1 {
		return nil, nil, nil, false
	}
	return name, b[:n], b[n:], true
}

// cutString splits a leading quoted string off b. It fails if the string contains escapes or
// non-ASCII characters.
func cutString(b []byte) (quoted, rest []byte, ok bool) {
	if len(b) == 0 || b[0] != '"' {
		return nil, nil, false
	}
	for i := 1; i < len(b); i++ {
		switch c := b[i]; {
		case c == '"':
			return b[:i+1], b[i+1:], true
		case c == '\\' || c < ' ' || c >= utf8.RuneSelf:
			return nil, nil, false
		}
	}
	return nil, nil, false
}
