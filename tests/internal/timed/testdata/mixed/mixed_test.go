package mixed

import "testing"

func TestPasses(t *testing.T) {
	t.Log("of no interest")
	println("from a library")
}

func TestSkips(t *testing.T) { t.Skip("it needs a tape drive") }

func TestFails(t *testing.T) { t.Run("a/b", func(t *testing.T) { t.Error("the cause") }) }
