package tollgate

import (
	"encoding/json"
	"reflect"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// needsMerging reports whether a valid message, or a message in it, repeats a single message or has two members of a oneof. No
// encoder writes that, and the client does not promise to merge them as the official codec does.
func needsMerging(data []byte, message protoreflect.MessageDescriptor) bool {
	seen := map[protoreflect.Descriptor]bool{}
	for len(data) > 0 {
		number, wireType, tagBytes := protowire.ConsumeTag(data)
		data = data[tagBytes:]
		if field := message.Fields().ByNumber(number); field != nil && field.Message() != nil && wireType == protowire.BytesType {
			var place protoreflect.Descriptor = field
			if oneof := field.ContainingOneof(); oneof != nil {
				place = oneof
			}
			if content, _ := protowire.ConsumeBytes(data); seen[place] || needsMerging(content, field.Message()) {
				return true
			}
			seen[place] = field.Cardinality() != protoreflect.Repeated
		}
		data = data[protowire.ConsumeFieldValue(number, wireType, data):]
	}
	return false
}

// areEqual compares two of the client's messages. It normalises them first.
func areEqual(first, second reflect.Value) bool {
	normalise(first)
	normalise(second)
	return reflect.DeepEqual(first.Interface(), second.Interface())
}

// normalise removes differences that mean nothing: between an absent value and a default, and in the upper half of an int, which
// stands for a 32-bit number.
func normalise(value reflect.Value) {
	switch value.Kind() {
	case reflect.Int:
		value.SetInt(int64(uint32(value.Int())))
	case reflect.Pointer:
		normalise(value.Elem())
	case reflect.Slice:
		if value.Len() == 0 {
			value.SetZero()
		}
		for i := range value.Len() {
			normalise(value.Index(i))
		}
	case reflect.Struct:
		for _, field := range fieldsOf(value.Type()) {
			inner := value.Field(field.index)
			if field.isText && inner.String() == "0" {
				inner.SetZero()
			}
			normalise(inner)
		}
	}
}

func show(value reflect.Value) []byte { return must(json.Marshal(value.Interface())) }
