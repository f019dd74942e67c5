//go:build !no_artemis

package artemis

import (
	"encoding/json"
	"testing"
)

func TestSettings_Limit(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]addressLimit{
		`{"addressFullMessagePolicy": "PAGE", "maxSizeBytes": 10}`:                                    {},
		`{"addressFullMessagePolicy": "PAGE", "pageFullMessagePolicy": "DROP", "pageLimitBytes": -1}`: {},
		`{"addressFullMessagePolicy": "BLOCK", "pageFullMessagePolicy": "DROP", "pageLimitBytes": 1}`: {},
		`{"pageFullMessagePolicy": "DROP", "pageLimitMessages": 2}`:                                   {policyDrop, "page-full-policy", "page-limit-messages 2"},
		`{"addressFullMessagePolicy": "DROP"}`:                                                        {policyDrop, "address-full-policy", "the broker's global-max-size"},
		`{"addressFullMessagePolicy": "FAIL", "maxSizeBytes": 10485760, "maxSizeMessages": -1}`:       {policyFail, "address-full-policy", "max-size-bytes 10485760 or the broker's global-max-size"},
	} {
		var s settings
		if err := json.Unmarshal([]byte(text), &s); err != nil {
			t.Fatal(err)
		}
		if got := s.limit(); got != want {
			t.Errorf("%s: got %+v, want %+v", text, got, want)
		}
	}
}
