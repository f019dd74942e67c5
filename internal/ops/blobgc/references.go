// Package blobgc finds the blobs to which a mesh refers, and deletes the others from a directory.
//
// It searches the bytes of a backup instead of asking each component, so no place that stores a payload can be forgotten.
// The result may include too many blobs, but not too few.
package blobgc

import (
	"bytes"
	"context"
	"encoding/base64"
	"regexp"

	"github.com/waybill-mq/waybill/internal/storage/backup"
)

const (
	marker = "$waybill_blob"
	// nameWindow is the number of bytes after the marker that contain the name, even in a reformatted or escaped reference.
	nameWindow = 512
	// minEncoded is less than the length of any reference in base64.
	minEncoded = 100
)

var namePattern = regexp.MustCompile(`[0-9a-f]{64}`)

// References is a set of blob names.
type References map[string]struct{}

// AddBackup adds the blobs to which a backup refers.
func (r References) AddBackup(ctx context.Context, f *backup.File, progress backup.Progress) error {
	return f.VisitContent(ctx, progress, r.add)
}

// add adds the references in data. That includes those in base64, as which JSON records store payloads.
func (r References) add(data []byte) {
	for rest, found := data, true; found; {
		if _, rest, found = bytes.Cut(rest, []byte(marker)); found {
			if name := namePattern.Find(rest[:min(len(rest), nameWindow)]); name != nil {
				r[string(name)] = struct{}{}
			}
		}
	}
	for text := range bytes.FieldsFuncSeq(data, isNotBase64) {
		if len(text) >= minEncoded {
			decoded, _ := base64.RawStdEncoding.AppendDecode(nil, text) // other text gives a partial result, which is harmless
			r.add(decoded)
		}
	}
}

func isNotBase64(c rune) bool {
	return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '+' && c != '/'
}
