package config

import (
	"maps"
	"slices"
	"strings"
)

// JSON Schema keywords and type names.
const (
	typeKey    = "type"
	typeObject = "object"
	typeNull   = "null"
)

// Schema returns the JSON Schema of a configuration file with the mesh's keys and extraKeys.
func Schema(extraKeys []Key) map[string]any {
	schema := sectionSchema(append(Keys(), extraKeys...))
	schema["title"] = "Waybill's configuration"
	return map[string]any{
		"$schema": "https://json-schema.org/draft/2020-12/schema",
		"$defs":   map[string]any{"configuration": schema},
		"anyOf": []any{
			map[string]any{"$ref": "#/$defs/configuration"},
			map[string]any{typeKey: "array", "items": map[string]any{"$ref": "#/$defs/configuration"}, "minItems": 1, "maxItems": 1},
			map[string]any{typeKey: typeNull},
		},
	}
}

func sectionSchema(keys []Key) map[string]any {
	properties := make(map[string]any, len(keys))
	var required []any
	for i := range keys {
		properties[keys[i].Name] = keys[i].schema()
		if keys[i].Required {
			required = append(required, keys[i].Name)
		}
	}
	schema := map[string]any{typeKey: []any{typeObject, typeNull}, "properties": properties, "additionalProperties": false}
	if required != nil {
		schema[typeKey], schema["required"] = typeObject, required
	}
	return schema
}

func (k *Key) schema() map[string]any {
	schema := map[string]any{}
	switch k.Kind {
	case Text:
		schema[typeKey] = "string"
	case Number:
		schema = map[string]any{typeKey: "integer", "minimum": k.Min, "maximum": k.Max}
		if k.Parse != nil || strings.HasSuffix(k.Name, "_ms") || strings.HasSuffix(k.Name, "_bytes") { // such as 30s or 256MiB
			schema[typeKey], schema["pattern"] = []any{"integer", "string"}, `^[0-9]`
		}
	case Flag:
		schema[typeKey] = "boolean"
	case Section:
		schema = sectionSchema(k.Keys)
	case Named:
		schema = map[string]any{typeKey: []any{typeObject, typeNull}, "additionalProperties": k.entry().schema()}
	case List:
		schema = map[string]any{typeKey: []any{"array", typeNull}, "items": k.entry().schema()}
	case Texts:
		schema = map[string]any{typeKey: "array", "minItems": 1, "items": map[string]any{typeKey: "string", "minLength": 1}}
	case Choice:
		schema = k.choiceSchema()
	}
	if len(k.Allowed) > 0 {
		schema["enum"] = slices.Concat(k.Allowed, k.Synonyms)
	}
	if k.Default != nil && k.Kind != Choice {
		schema["default"] = k.Default
	}
	if k.Doc != "" {
		schema["description"] = k.Doc
	}
	return schema
}

// choiceSchema returns the schema of a setting with variants, such as adapter, in which the name
// field determines the keys allowed in the config field.
func (k *Key) choiceSchema() map[string]any {
	each := make([]any, 0, len(k.Choices))
	for _, choice := range slices.Sorted(maps.Keys(k.Choices)) {
		names := []any{choice}
		for _, alias := range slices.Sorted(maps.Keys(k.Aliases)) {
			if k.Aliases[alias] == choice {
				names = append(names, alias)
			}
		}
		is := map[string]any{"properties": map[string]any{choiceName: map[string]any{"enum": names}}}
		if choice != k.Default {
			is["required"] = []any{choiceName}
		}
		each = append(each, map[string]any{
			"if":   is,
			"then": map[string]any{"properties": map[string]any{choiceConfig: sectionSchema(k.Choices[choice])}},
		})
	}
	name := map[string]any{"enum": k.choices()}
	if k.Default != nil {
		name["default"] = k.Default
	}
	properties := map[string]any{choiceName: name, choiceConfig: map[string]any{}}
	for i := range k.Keys {
		properties[k.Keys[i].Name] = k.Keys[i].schema()
	}
	schema := map[string]any{typeKey: []any{typeObject, typeNull}, "additionalProperties": false, "allOf": each, "properties": properties}
	if k.Default == nil {
		schema[typeKey], schema["required"] = typeObject, []any{choiceName}
	}
	return schema
}
