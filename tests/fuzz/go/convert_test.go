package tollgate

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
)

// convert returns the client's struct for a message that the official codec has read. It finds the fields by their names, so a
// wrong number in a pb tag makes the test fail.
func convert(message protoreflect.Message, goType reflect.Type) reflect.Value {
	result := reflect.New(goType).Elem()
	for _, goField := range reflect.VisibleFields(goType) {
		if goField.Tag.Get("pb") == "" {
			continue
		}
		field, target := fieldNamed(message.Descriptor(), goField.Name), result.FieldByIndex(goField.Index)
		if !message.Has(field) {
			continue
		}
		switch value := message.Get(field); {
		case field.IsMap():
			target.Set(reflect.MakeMap(goField.Type))
			for key, element := range value.Map().Range {
				target.SetMapIndex(reflect.ValueOf(key.String()), convertValue(field.MapValue(), element, goField.Type.Elem()))
			}
		case field.IsList():
			for i := range value.List().Len() {
				target.Set(reflect.Append(target, convertValue(field, value.List().Get(i), goField.Type.Elem())))
			}
		default:
			target.Set(convertValue(field, value, goField.Type))
		}
	}
	return result
}

func convertValue(field protoreflect.FieldDescriptor, value protoreflect.Value, goType reflect.Type) reflect.Value {
	result := value.Interface()
	switch {
	case goType.Kind() == reflect.Pointer:
		pointer := reflect.New(goType.Elem())
		pointer.Elem().Set(convertValue(field, value, goType.Elem()))
		return pointer
	case goType == spanType:
		part := func(name string) int64 { return value.Message().Get(fieldNamed(field.Message(), name)).Int() }
		result = (&durationpb.Duration{Seconds: part("seconds"), Nanos: int32(part("nanos"))}).AsDuration()
	case field.Message() != nil:
		return convert(value.Message(), goType)
	case field.Enum() != nil:
		result = ""
		if known := field.Enum().Values().ByNumber(value.Enum()); known != nil && known.Number() != 0 {
			result = known.Name()
		}
	case field.Kind() == protoreflect.Uint64Kind && goType.Kind() == reflect.String:
		result = strconv.FormatUint(value.Uint(), 10)
	}
	return reflect.ValueOf(result).Convert(goType)
}

func fieldNamed(message protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	for i := range message.Fields().Len() {
		if field := message.Fields().Get(i); strings.EqualFold(field.JSONName(), name) {
			return field
		}
	}
	panic(fmt.Sprintf("%s has no field %s", message.Name(), name))
}
