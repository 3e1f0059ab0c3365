package service

import (
	"reflect"
	"testing"

	"missingos/srv/data/writeback"
)

// A changed signature would turn a feature off, and still compile.
func TestTheDaemonsServiceHasEveryFeature(t *testing.T) {
	for field, value := range reflect.ValueOf(FeaturesOf(new(writeback.Cache))).Fields() {
		if value.IsNil() {
			t.Errorf("writeback.Cache does not implement %s", field.Type)
		}
	}
}
