package admintest

import (
	"reflect"
	"time"

	"quorate/sidecar/status/admin"
)

// Filled returns a status in which every field is set. A test that sends it somewhere notices a field that does not arrive.
func Filled() admin.RegionStatus {
	var r admin.RegionStatus
	fill(reflect.ValueOf(&r).Elem())
	r.LeaseLeft, r.Lag = 1200*time.Millisecond, 1500*time.Millisecond // These travel in milliseconds.
	return r
}

func fill(v reflect.Value) {
	for i := range v.NumField() {
		switch f := v.Field(i); f.Kind() {
		case reflect.String:
			f.SetString(v.Type().Field(i).Name)
		case reflect.Bool:
			f.SetBool(true)
		case reflect.Slice:
			f.Set(reflect.MakeSlice(f.Type(), 1, 1))
			if element := f.Index(0); element.Kind() == reflect.String {
				element.SetString(v.Type().Field(i).Name)
			} else {
				fill(element)
			}
		case reflect.Struct:
			if f.Type() == reflect.TypeFor[time.Time]() {
				f.Set(reflect.ValueOf(time.Unix(60, 7).UTC()))
			} else {
				fill(f)
			}
		default:
			f.Set(reflect.ValueOf(i + 1).Convert(f.Type()))
		}
	}
}
