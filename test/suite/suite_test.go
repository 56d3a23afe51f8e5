package suite

import (
	"fmt"
	"strings"
	"testing"
	"testing/fstest"
)

// checkoutWith returns a checkout that has three packages with tests, and the given plans.
func checkoutWith(texts map[string]string) fstest.MapFS {
	source := func(names ...string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte("package p\nfunc " + strings.Join(names, "() {}\nfunc ") + "() {}")}
	}
	files := fstest.MapFS{
		"a/x_test.go":          source("TestOne", "TestMain", "Testament", "FuzzTwo"),
		"a/b/x_test.go":        source("TestOne", "TestSlow"),
		"a/testdata/x_test.go": source("TestOfAnExample"),
		"ab/x_test.go":         source("TestOne"),
	}
	for name, text := range texts {
		files[plans+"/"+name+".txt"] = &fstest.MapFile{Data: []byte(text)}
	}
	return files
}

func TestTheClosestLineOwnsATest(t *testing.T) {
	suites, err := Load(checkoutWith(map[string]string{
		"gate":      "setup BIN= fetch 18\n./a/... # the tree\r\n\nagain race ./a/... !./a -test.short\nrun A=1 program B=2",
		"release/r": "./a/b TestSlow -seed=1 worn\nagain ./a FuzzTwo",
		"test":      "./a ./ab A=1",
	}))
	if err != nil {
		t.Fatal(err)
	}
	var got strings.Builder
	for _, s := range suites {
		for _, j := range append(s.Setup, s.Jobs...) {
			fmt.Fprintln(&got, s.Name, j.Command, j.Folder, j.Tests, j.Flags, j.Env, j.Again, j.Race, j.Worn)
		}
	}
	const want = `gate [fetch 18]  [] [] [BIN=] false false false
gate [] a/b [TestOne] [] [] false false false
gate [] a/b [TestOne] [-test.short] [] true true false
gate [program B=2]  [] [] [A=1] false false false
release/r [] a/b [TestSlow] [-seed=1] [] false false true
release/r [] a [FuzzTwo] [] [] true false false
test [] a [TestOne FuzzTwo] [] [A=1] false false false
test [] ab [TestOne] [] [A=1] false false false
`
	if got.String() != want {
		t.Errorf("the jobs are:\n%swant:\n%s", &got, want)
	}
}

func TestFaultyPlansAreRefused(t *testing.T) {
	const whole = "./a/... ./ab\n"
	for plan, want := range map[string]string{
		"./a/...":                            "no command runs TestOne of ab",
		"./a/...\nagain ./ab":                "no command runs TestOne of ab",
		"./ab\n./a/b\n./a TestOne":           "no command runs FuzzTwo of a",
		whole + "./ab":                       "TestOne of ab would run twice: by test/suite/plans/gate.txt:1 and by test/suite/plans/gate.txt:2",
		whole + "./a TestOne\n./a TestOne":   "TestOne of a would run twice",
		whole + "./a TestGone":               "gate.txt:2: a has no test TestGone",
		whole + "again ./a TestOne TestGone": "gate.txt:2: a has no test TestGone",
		whole + "./a ./gone":                 "gate.txt:2: gone has no tests",
		whole + "./gone/...":                 "gate.txt:2: no test is left for this line",
		whole + "./a ./ab TestOne":           "gate.txt:2: a line needs a folder, and exactly one if it names tests",
		whole + "wron ./a":                   `gate.txt:2: "wron" is no folder`,
		whole + "run A=1":                    "gate.txt:2: the line names no program",
	} {
		if _, err := Load(checkoutWith(map[string]string{"gate": plan})); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the plan %q gives %v, want %s", plan, err, want)
		}
	}
}
