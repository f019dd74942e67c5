package redact_test

import (
	"errors"
	"net/url"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/redact"
)

func TestURL_MasksSecrets(t *testing.T) {
	t.Parallel()
	for address, want := range map[string]string{
		"":                                      "",
		"nats://[::1]:4222,b:4222":              "nats://[::1]:4222,b:4222",
		"https://example.com/hooks/mail":        "https://example.com/hooks/mail",
		"nats://S3cret@127.0.0.1:1":             "nats://xxxxx@127.0.0.1:1",
		"nats://S3cret:@h":                      "nats://xxxxx@h",
		"u:S3cret@h:1":                          "u:xxxxx@h:1",
		"S3cret@a:1,S3cret@b:2":                 "xxxxx@b:2",
		"nats://u:S3cret@a, tls://S3cret@b":     "nats://u:xxxxx@a, tls://xxxxx@b",
		"amqp://u:S3,c@r%zz et@h/vhost":         "amqp://u:xxxxx@h/vhost",
		"amqp://u:123/S3cret@h":                 "amqp://xxxxx",
		"amqp://u:S3cret":                       "amqp://xxxxx",
		"amqp:/u:S3cret@h":                      "xxxxx",
		"redis://:S3cret@h/0?password=S3cret":   "redis://:xxxxx@h/0?password=xxxxx",
		"https://h/in?S3cret&S3cret==#S3cret":   "https://h/in?xxxxx&xxxxx#xxxxx",
		"https://h/in?key=S3@cret":              "https://xxxxx",
		"https://h/T0/S3cretS3cretS3cretS3cret": "https://h/T0/xxxxx",
	} {
		if got := redact.URL(address); got != want {
			t.Errorf("URL(%q) = %q, want %q", address, got, want)
		}
		if redact.IsMasked(address) {
			t.Errorf("IsMasked(%q) = true, want false", address)
		}
	}
}

func TestText_KeepsPunctuation(t *testing.T) {
	t.Parallel()
	const text = `dial amqp://h:1: refused (see "nats://S3cret@h", http://h/?k=S3cret).`
	if got, want := redact.Text(text), strings.ReplaceAll(text, "S3cret", redact.Mask); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestError_KeepsCauseForValidURL(t *testing.T) {
	t.Parallel()
	refused := errors.New("connection refused")
	if got := redact.Error(refused, "nats://S3cret@a:1,nats://u:S3cret@b:1"); !errors.Is(got, refused) {
		t.Errorf("got %v, want %v", got, refused)
	}
}

func FuzzURL_NeverShowsPassword(f *testing.F) {
	for _, infix := range []string{"", "@", "/", "?", "#", ",", "%", " ", "\n", ":", "@h/", "[", "\xff", ",x://"} {
		f.Add(infix)
	}
	f.Fuzz(func(t *testing.T, infix string) {
		if strings.Contains(infix, "S3cret") {
			return // the secret could end up in a host name, which is not masked
		}
		for _, prefix := range []string{"", "amqp://", "https://", "nats://a:1,nats://"} {
			address := prefix + "user:S3cret" + infix + "S3cret@host:1/path?key=S3cret"
			got := redact.URL(address)
			if _, err := url.Parse(address); err != nil {
				got += " " + redact.Error(err, address).Error()
			}
			if strings.Contains(got, "S3cret") {
				t.Errorf("%q is shown as %q, want no secret", address, got)
			}
		}
	})
}

func TestWriter_MasksAddressesWithoutScheme(t *testing.T) {
	t.Parallel()
	for _, argument := range []string{"S3cret@127.0.0.1:1", `"u:S3cret@host",`, "S3cret@[::1]:1", "nats://u:S3cret@h", "news::@group", `"@file"`} {
		text := "unexpected argument " + argument + "\n"
		var got strings.Builder
		_, err := redact.Writer(&got).Write([]byte(text))
		if want := strings.ReplaceAll(text, "S3cret", redact.Mask); err != nil || got.String() != want {
			t.Errorf("got %q, %v, want %q", &got, err, want)
		}
	}
}

func TestWebhookURL_MasksWholePath(t *testing.T) {
	t.Parallel()
	for address, want := range map[string]string{
		"https://h":                   "https://h",
		"https://h:1/":                "https://h:1/",
		"https://h/k3y":               "https://h/xxxxx",
		"https://h/hooks/k3y/?to=a/b": "https://h/xxxxx?to=xxxxx",
		"https://h?to=a/b":            "https://h?to=xxxxx",
		"https://h/k3y,nats://k3y":    "https://h/xxxxx",
	} {
		if got := redact.WebhookURL(address); got != want {
			t.Errorf("WebhookURL(%q) = %q, want %q", address, got, want)
		}
	}
}
