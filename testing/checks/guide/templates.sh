# Generates the starter node of each language, and runs the commands that the lab prints for it.
set -o pipefail
cd "$TMPDIR"
for language in python go rust javascript java; do
    echo "starter node: $language"
    rumormill-lab new "$language" "$language" | sed -n 's/^  //p' | bash -e
done
