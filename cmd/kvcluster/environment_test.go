package main

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

func TestMain(m *testing.M) {
	rig.ClearSettings()
	m.Run()
}
