package tollgate

import (
	"encoding/binary"
	"errors"
	"math"
	"reflect"
	"slices"
	"strconv"
	"time"
)

var errProtobuf = errors.New("the message is not valid protobuf")

// readMessage skips unknown fields. As in the official codec, a field with a known number but another wire type is unknown.
func readMessage(from []byte, message reflect.Value) error {
	fields := fieldsOf(message.Type())
	return eachField(from, func(tag, value uint64, content []byte) error {
		for _, field := range fields {
			if field.tag != tag {
				continue
			}
			target := message.Field(field.index)
			switch {
			case field.names != nil:
				target.SetZero()
				if number := uint32(value); number < uint32(len(field.names)) {
					target.SetString(field.names[number])
				}
			case field.isText:
				target.SetString(strconv.FormatUint(value, 10))
			default:
				return readValue(target, value, content)
			}
		}
		return nil
	})
}

// eachField calls do for each field of a message, with its tag and either its varint value or its bytes. It skips groups.
func eachField(from []byte, do func(tag, value uint64, content []byte) error) error {
	openGroups := 0
	for len(from) > 0 {
		tag, size := binary.Uvarint(from)
		if size <= 0 {
			return errProtobuf
		}
		from = from[size:]
		var value, length uint64
		switch tag & 7 {
		case fixed64:
			length = 8
		case fixed32:
			length = 4
		case beginGroup:
			openGroups++
		case endGroup:
			openGroups--
		case varint, delimited:
			if value, size = binary.Uvarint(from); size <= 0 {
				return errProtobuf
			}
			from = from[size:]
			if tag&7 == delimited {
				length = value
			}
		default:
			return errProtobuf
		}
		if length > uint64(len(from)) || openGroups < 0 {
			return errProtobuf
		}
		var content []byte
		content, from = from[:length], from[length:]
		if openGroups > 0 {
			continue
		}
		if err := do(tag, value, content); err != nil {
			return err
		}
	}
	if openGroups > 0 {
		return errProtobuf
	}
	return nil
}

func readValue(target reflect.Value, value uint64, content []byte) error {
	switch target.Kind() {
	case reflect.Pointer:
		if target.IsNil() {
			target.Set(reflect.New(target.Type().Elem()))
		}
		return readValue(target.Elem(), value, content)
	case reflect.Bool:
		target.SetBool(value != 0)
	case reflect.Int, reflect.Int64:
		if target.Type() == spanType {
			return readSpan(target, content)
		}
		target.SetInt(int64(value))
	case reflect.Uint64:
		target.SetUint(value)
	case reflect.String:
		target.SetString(string(content))
	case reflect.Struct:
		return readMessage(content, target)
	case reflect.Slice:
		if target.Type().Elem().Kind() == reflect.Uint8 {
			target.SetBytes(slices.Clone(content))
			return nil
		}
		next := reflect.New(target.Type().Elem()).Elem()
		if err := readValue(next, value, content); err != nil {
			return err
		}
		target.Set(reflect.Append(target, next))
	case reflect.Map:
		if target.IsNil() {
			target.Set(reflect.MakeMap(target.Type()))
		}
		key, element := reflect.New(target.Type().Key()).Elem(), reflect.New(target.Type().Elem()).Elem()
		err := eachField(content, func(tag, value uint64, content []byte) error {
			switch tag {
			case 1<<3 | wireTypeOf(key.Type()):
				return readValue(key, value, content)
			case 2<<3 | wireTypeOf(element.Type()):
				return readValue(element, value, content)
			}
			return nil
		})
		target.SetMapIndex(key, element)
		return err
	}
	return nil
}

// readSpan reads a google.protobuf.Duration. Beyond the 292 years of a time.Duration, the result is the nearest value.
func readSpan(target reflect.Value, content []byte) error {
	var seconds, nanos int64
	err := eachField(content, func(tag, value uint64, _ []byte) error {
		switch tag {
		case 1<<3 | varint:
			seconds = int64(value)
		case 2<<3 | varint:
			nanos = int64(int32(value))
		}
		return nil
	})
	whole := seconds * int64(time.Second)
	total := whole + nanos
	switch fits := whole/int64(time.Second) == seconds && (total < whole) == (nanos < 0); {
	case fits:
		target.SetInt(total)
	case seconds < 0:
		target.SetInt(math.MinInt64)
	default:
		target.SetInt(math.MaxInt64)
	}
	return err
}
