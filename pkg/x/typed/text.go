package typed

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"unicode"
)

const byteOrderMark = '\uFEFF'

// TrimBOM returns data without the UTF-8 byte-order mark with which Windows programs begin a text.
func TrimBOM(data []byte) []byte { return bytes.TrimPrefix(data, []byte(string(byteOrderMark))) }

// ReadFile returns the contents of a text file without a byte-order mark.
func ReadFile(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	return TrimBOM(data), err
}

// TrimSecret returns a password or token without a byte-order mark and without the line breaks around it. It keeps spaces.
func TrimSecret(text string) string {
	return strings.Trim(strings.TrimPrefix(text, string(byteOrderMark)), "\r\n")
}

// CheckLine returns an error that names the first control character or byte-order mark in a path or another one-line
// setting. Such a character is invisible, and would select another directory, for example. The error does not quote
// text, which may be a secret.
func CheckLine(text string) error {
	for _, r := range text {
		switch {
		case r == '\r':
			return errors.New(`it contains a carriage return (\r, U+000D): save the file that sets it with LF instead of CRLF line endings`)
		case r == '\n':
			return errors.New(`it contains a line feed (\n, U+000A): remove it`)
		case r == byteOrderMark:
			return errors.New("it contains a byte-order mark (U+FEFF): remove it")
		case unicode.IsControl(r):
			return fmt.Errorf("it contains the control character %+q (%U): remove it", r, r)
		}
	}
	return nil
}

// CheckEnv applies CheckLine to the environment variables with the given names. The error names the variable.
func CheckEnv(names ...string) error {
	for _, name := range names {
		if err := CheckLine(os.Getenv(name)); err != nil {
			return fmt.Errorf("invalid environment variable %s: %w", name, err)
		}
	}
	return nil
}
