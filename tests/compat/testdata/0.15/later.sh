# Ten days later the stored deadlines have taken effect, and what had none is still there.

. "$testdata/0.14/later.sh"

dcctl s3 public | grep photos
dcctl image ls | grep built
test "$(group_gids carol)" = 61100
