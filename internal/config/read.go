package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// File is a parsed configuration file.
type File struct {
	// Document holds the mesh keys that the file sets.
	Document Document
	// ProcessKeys lists the keys in the file that configure the reading process.
	ProcessKeys []string
	Warnings    []string // each includes the file, line and key
}

// ReadFile reads a YAML file that contains mesh keys and extraKeys, the keys of the reading
// process. The top level is a mapping, or a list with exactly one mapping. An INVALID_ARGS error
// reports the file, line, key and allowed values of every problem.
func ReadFile(path string, extraKeys []Key) (*File, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read configuration: %v", err)
	}
	return Parse(path, text, extraKeys)
}

// Parse is like ReadFile but takes the file's contents. It uses path only in messages.
func Parse(path string, text []byte, extraKeys []Key) (*File, error) {
	return ParseChange(path, text, extraKeys, nil)
}

// ParseChange is like Parse for a change that will be merged into an existing document. It
// validates the merged result and ignores problems that the document already had. Unless into is
// nil, it accepts masked URLs, which Document.Edit replaces or refuses.
func ParseChange(path string, text []byte, extraKeys []Key, into Document) (*File, error) {
	r := &reader{path: path, lines: map[string]int{}}
	given, err := r.tree(text, extraKeys)
	if err != nil {
		return nil, err
	}
	c := &checker{applySetters: true, skipDefaults: true}
	keys := append(Keys(), extraKeys...)
	set := Document(c.section(keys, "", given))
	var before []Problem
	if into != nil && !hasNull(given) { // a key without a value is an error, not a removal
		c = &checker{applySetters: true, skipDefaults: true}
		c.section(keys, "", into.Merge(given))
		set, before = omitKeys(given, extraKeys), Check(into).Problems
	}
	isAccepted := func(p Problem) bool { return p.Masked && into != nil }
	if c.problems = slices.DeleteFunc(c.problems, isAccepted); len(c.problems) == 0 {
		c.problems = Check(into.Merge(set)).Problems
	}
	c.problems = slices.DeleteFunc(c.problems, func(p Problem) bool { return isAccepted(p) || slices.Contains(before, p) })
	return r.file(set, given, extraKeys, c.problems, Check(set).Warnings)
}

// ParsePartial is like Parse for a partial configuration. It validates each key but not the
// constraints between keys, and accepts masked URLs.
func ParsePartial(path string, text []byte, extraKeys []Key) (*File, error) {
	r := &reader{path: path, lines: map[string]int{}}
	given, err := r.tree(text, extraKeys)
	if err != nil {
		return nil, err
	}
	c := &checker{applySetters: true, skipDefaults: true, partial: true}
	set := c.section(append(Keys(), extraKeys...), "", given)
	return r.file(set, given, extraKeys, slices.DeleteFunc(c.problems, func(p Problem) bool { return p.Masked }), c.warnings)
}

func hasNull(value any) bool {
	switch v := value.(type) {
	case map[string]any:
		return slices.ContainsFunc(slices.Collect(maps.Values(v)), hasNull)
	case []any:
		return slices.ContainsFunc(v, hasNull)
	}
	return value == nil
}

// omitKeys returns a copy of given without the specified keys.
func omitKeys(given map[string]any, keys []Key) Document {
	d := Document(maps.Clone(given))
	for i := range keys {
		delete(d, keys[i].Name)
	}
	return d
}

// reader parses a YAML file and records the line of each key.
type reader struct {
	path  string
	lines map[string]int // by key path
}

// file builds the parsed File, or an error that lists the problems with their lines.
func (r *reader) file(set Document, given map[string]any, extraKeys []Key, problems, warnings []Problem) (*File, error) {
	file := &File{Document: set}
	for i := range extraKeys {
		if _, isSet := given[extraKeys[i].Name]; isSet {
			file.ProcessKeys = append(file.ProcessKeys, extraKeys[i].Name)
		}
	}
	for _, w := range warnings {
		file.Warnings = append(file.Warnings, r.formatProblem(w))
	}
	if len(problems) == 0 {
		return file, nil
	}
	texts := make([]string, len(problems))
	for i, p := range problems {
		texts[i] = r.formatProblem(p)
	}
	return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s", strings.Join(texts, "\n"))
}

// tree returns the file's values in canonical form. An empty file yields an empty map.
func (r *reader) tree(text []byte, extraKeys []Key) (map[string]any, error) {
	document, err := r.document(text)
	if err != nil {
		return nil, err
	}
	given := map[string]any{}
	if len(document.Content) == 0 {
		return given, nil
	}
	root := document.Content[0]
	if root.Kind == yaml.SequenceNode && len(root.Content) == 1 {
		root = root.Content[0]
	}
	if root.Kind == yaml.ScalarNode && root.Tag == "!!null" {
		return given, nil
	}
	if root.Kind != yaml.MappingNode {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s, line %d: must be a mapping, or a list with exactly one mapping", r.path, root.Line)
	}
	if err := r.recordLines("", root); err != nil {
		return nil, err
	}
	if err := root.Decode(&given); err != nil {
		return nil, r.wrapYAMLError(err)
	}
	tree, err := normalizeMap(given)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s: %v", r.path, err)
	}
	canonicalize(append(Keys(), extraKeys...), tree)
	return tree, nil
}

// document returns the file's single YAML document, which has no content if the file is empty.
func (r *reader) document(text []byte) (document yaml.Node, err error) {
	d := yaml.NewDecoder(bytes.NewReader(text))
	if err := d.Decode(&document); err != nil && !errors.Is(err, io.EOF) {
		return document, r.wrapYAMLError(err)
	}
	var another yaml.Node
	switch err := d.Decode(&another); {
	case err == nil:
		return document, protocol.Errorf(protocol.CodeInvalidArgs, "%s, line %d: unexpected second YAML document: a configuration file must contain only one", r.path, another.Line)
	case !errors.Is(err, io.EOF):
		return document, r.wrapYAMLError(err)
	default:
		return document, nil
	}
}

// recordLines recursively records the line of each mapping key and list entry. It replaces an
// invalid value of a secret key with an empty list, so that no later error can quote the value.
// It refuses control characters in values, and makes numbers decimal.
func (r *reader) recordLines(at string, n *yaml.Node) error {
	if n.Kind == yaml.ScalarNode {
		if err := typed.CheckLine(n.Value); err != nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "%s, line %d: invalid value: %v", r.path, n.Line, err)
		}
		readAsDecimal(n)
	}
	if n.Kind == yaml.SequenceNode {
		for i, entry := range n.Content {
			key := join(at, strconv.Itoa(i))
			r.lines[key] = entry.Line
			if err := r.recordLines(key, entry); err != nil {
				return err
			}
		}
		return nil
	}
	if n.Kind != yaml.MappingNode {
		return nil
	}
	hasSecret := false
	for i := 0; i+1 < len(n.Content); i += 2 {
		name := n.Content[i]
		hasSecret = hasSecret || startsSecret(name.Value)
		if isSecret(at, name.Value) && !isStringOrEmpty(n.Content[i+1]) {
			n.Content[i+1] = &yaml.Node{Kind: yaml.SequenceNode}
		}
		key := join(at, name.Value)
		if tag := name.ShortTag(); name.Kind == yaml.ScalarNode && tag != "!!str" && tag != "!!merge" {
			key = join(at, printableName(name.Value, hasSecret))
			return protocol.Errorf(protocol.CodeInvalidArgs, "%s, line %d, key %s: key must be a string (put it in quotes)", r.path, name.Line, key)
		}
		r.lines[key] = name.Line
		if err := r.recordLines(key, n.Content[i+1]); err != nil {
			return err
		}
	}
	return nil
}

// isStringOrEmpty reports whether n is a string, an alias of one, or a missing value.
func isStringOrEmpty(n *yaml.Node) bool {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	return n.Kind == yaml.ScalarNode && (n.ShortTag() == "!!str" || n.ShortTag() == "!!null" && n.Style&yaml.TaggedStyle == 0)
}

// formatProblem prefixes p with the file name and the line of its key or nearest ancestor.
func (r *reader) formatProblem(p Problem) string {
	for at := p.Key; ; at = at[:strings.LastIndexByte(at, '.')] {
		if line := r.lines[at]; line > 0 {
			return fmt.Sprintf("%s, line %d, %s", r.path, line, p)
		}
		if !strings.Contains(at, ".") {
			return fmt.Sprintf("%s, %s", r.path, p)
		}
	}
}

// quotedInput matches the parts of a YAML error that repeat a value from the file: the name of an
// unknown anchor, and a list or mapping that was used as a key.
var quotedInput = regexp.MustCompile(`(unknown anchor|invalid map key)\b.*`)

// wrapYAMLError converts an error of the YAML library to INVALID_ARGS.
func (r *reader) wrapYAMLError(err error) error {
	text := strings.TrimPrefix(err.Error(), "yaml: ")
	if types, ok := errors.AsType[*yaml.TypeError](err); ok && len(types.Errors) > 0 {
		text = strings.Join(types.Errors, "; ")
	}
	return protocol.Errorf(protocol.CodeInvalidArgs, "%s: %s", r.path, quotedInput.ReplaceAllString(text, "$1"))
}
