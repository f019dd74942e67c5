package filter_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/filter"
)

func TestMember_KeepsEveryDigit(t *testing.T) {
	for want, spellings := range map[string][]string{
		"3889108265204450031":    {"3889108265204450031", `"3889108265204450031"`, "3.889108265204450031e18"},
		"3889108265204450032":    {"3889108265204450032", "3889108265204450032.0"},
		"18446744073709551615":   {"18446744073709551615"},
		"-9223372036854775807":   {"-9223372036854775807"},
		"0.10000000000000000001": {"0.10000000000000000001"},
		"1000000":                {"1000000", `"1000000"`, "1E+6", "10000000e-1"},
		"0":                      {"0", "-0", "-0.0", "0e9"},
		"-1.5":                   {"-1.50", "-15e-1"},
		"0.001":                  {"1e-3", "0.0010"},
		"1e400":                  {"10e399", "1" + strings.Repeat("0", 400)},
		"1e-400":                 {"0.1e-399"},
		"1e99999999999":          {"1e99999999999"},
	} {
		for _, spelling := range spellings {
			if got := new(filter.Document).Input([]byte(`{"user":` + spelling + `}`)).Member("user"); got != want {
				t.Errorf("Member of %s = %s, want %s", spelling, got, want)
			}
		}
	}
}
