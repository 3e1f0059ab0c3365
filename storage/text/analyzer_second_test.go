package text

import (
	"strings"
	"testing"
)

var searched = []struct {
	language, text, query string
	found                 bool
}{
	{"", "un café", "CAFE", true},
	{"", "fmt.Println(a_b)", "println", true},
	{"", "ﾃﾞｼﾞﾀﾙｶﾒﾗ", "デジタル", true},
	{"", "ＵＳＢケーブル", "usb", true},
	{"", "зелёный ча\u0301й", "зеленый чай", true},
	{"", "мой", "мои", false},
	{"", "مَدْرَسَة", "مدرسة", true},
	{"", "كتـــاب", "كتاب", true},
	{"", "أحمد", "احمد", true},
	{"", "שָׁלוֹם", "שלום", true},
	{"", "le cœur", "coeur", true},
	{"", "Silben\u00adtrennung", "silbentrennung", true},
	{"", "Acme™", "acme", true},
	{"", "パン", "バン", false},
	{"", "काम", "कम", false},
	{"", "วันนี้อากาศดีมาก", "อากาศ", true},
	{"", "วันนี้อากาศดีมาก", "อาหาร", false},
	{"", "ຂ້ອຍຮັກເຈົ້າ", "ຮັກ", true},
	{"", "コーヒー2杯", "コーヒー", true},
	{"", "ユーザーIDを入力", "ユーザー ID", true},
	{"", "北京大学", "北京", true},
	{"", "dark red" + Boundary + "wine glass", `"red wine"`, false},
	{"", "dark red" + Boundary + "wine glass", `red "wine gl"*`, true},
	{"french", "portes fermées", "fermé", true},
	{"french", "portes fermées", "fermees", true},
	{"french", "portes fermees", "fermées", true},
	{"french", "portes fermées", `"porte fermée"`, true},
	{"french", "portes fermées", "porte NOT fermé", false},
	{"french", "portes ouvertes", "fermé", false},
	{"french", "la première page", "premier", true},
	{"spanish", "ellos comían", "comer", true},
	{"spanish", "informaciones", "informacion", true},
	{"italian", "domani parlerà", "parlare", true},
	{"russian", "зелёная трава", "зеленый", true},
}

// searchOne asks an index of one text, and compares its answer with that of Match.
func searchOne(t *testing.T, a Analyzer, text string, q *Query) (found bool) {
	t.Helper()
	m := newMemory(t)
	batches, err := Update(m, a, []Document{document("key", text)})
	m.check(err)
	m.apply(batches...)
	matches, err := Evaluate(t.Context(), m, q)
	m.check(err)
	for range matches.Ranked(Stats{}) {
		found = true
	}
	if found != q.Match(a, []byte(text)) {
		t.Errorf("in %q the index says %v, and Match the opposite", text, found)
	}
	return found
}

func TestTheSecondAnalyzerFindsWordsAsPeopleWriteThem(t *testing.T) {
	for _, c := range searched {
		a, _ := NewAnalyzer(c.language)
		q, err := Parse(a.Second(), c.query)
		if err != nil {
			t.Fatal(err)
		}
		if found := searchOne(t, a.Second(), c.text, q); found != c.found {
			t.Errorf("%q in %q: got %v", c.query, c.text, found)
		}
	}
}

func FuzzSecondAnalyzer(f *testing.F) {
	for _, c := range searched {
		f.Add(c.query, c.text)
	}
	f.Add("\u0640", "\u0640 \uff9e \ufe70 a\xff\u0301 \u0600\x00b")
	a, _ := NewAnalyzer("french")
	f.Fuzz(func(t *testing.T, query, text string) {
		for word := range a.Second().split(text) {
			for _, term := range a.Second().terms(word) {
				if word != "" && (term == "" || strings.Contains(term, "\x00")) {
					t.Errorf("%q has the term %q", word, term)
				}
			}
		}
		if q, err := Parse(a.Second(), query); err == nil {
			searchOne(t, a.Second(), text, q)
		}
	})
}
