#!/bin/sh
# Writes NAME.crt and NAME.key to the working directory for each certificate of the psql comparison.
set -eu

algorithm="ec -pkeyopt ec_paramgen_curve:P-256"

# request NAME COMMON_NAME [OPTIONS]
request() {
    name=$1 subject=$2
    shift 2
    # shellcheck disable=SC2086 # an algorithm with its options
    openssl req -new -nodes -newkey $algorithm -keyout "$name.key" -subj "/CN=$subject" "$@"
}

# root NAME COMMON_NAME: a self-signed CA, as in PostgreSQL's manual.
root() {
    request "$1" "$2" -x509 -days 2 -out "$1.crt"
}

# issue NAME COMMON_NAME CA [EXTENSIONS]. Without extensions, OpenSSL before 3.2 writes version 1.
issue() {
    printf '%b\n' "${4:-}" >extensions
    request "$1" "$2" |
        openssl x509 -req -CA "$3.crt" -CAkey "$3.key" -CAcreateserial -days 2 ${4:+-extfile extensions} -out "$1.crt"
}

root ca ca
root other other
root self db.test
request pinned other.test -x509 -days 2 -addext basicConstraints=critical,CA:FALSE -out pinned.crt
issue impostor db.test pinned
issue good server ca "subjectAltName=DNS:db.test,IP:127.0.0.1"
issue foreign server other "subjectAltName=DNS:db.test,IP:127.0.0.1"
issue v1 db.test ca
issue common DB.test ca "basicConstraints=CA:FALSE"
issue shadowed db.test ca "subjectAltName=DNS:other.test"
issue address 127.0.0.1 ca "subjectAltName=DNS:db.test"
issue wildcard "*.test" ca
issue purpose db.test ca "extendedKeyUsage=clientAuth"
issue signer db.test ca "basicConstraints=CA:TRUE\nkeyUsage=keyCertSign"
issue middle middle ca "basicConstraints=CA:TRUE"
issue chained db.test middle
cat middle.crt >>chained.crt
issue unauthorized db.test v1
cat v1.crt >>unauthorized.crt
issue limited limited ca "basicConstraints=CA:TRUE\nnameConstraints=permitted;DNS:other.test"
issue outside db.test limited
cat limited.crt >>outside.crt

# chain NAME ROOT_EXTENSIONS MIDDLE_EXTENSIONS: NAME-root, an intermediate CA, and the certificate NAME for db.test.
chain() {
    printf '%b\n' "$2" >root-extensions
    request "$1-root" root -out root-request
    openssl x509 -req -in root-request -key "$1-root.key" -days 2 -extfile root-extensions -out "$1-root.crt"
    issue "$1-middle" middle "$1-root" "$3"
    issue "$1" db.test "$1-middle"
    cat "$1-middle.crt" >>"$1.crt"
}

authority=basicConstraints=critical,CA:TRUE
chain valid $authority $authority
chain unmarked subjectAltName=DNS:other.test $authority
chain client-root "$authority\nextendedKeyUsage=clientAuth" $authority
chain too-long $authority,pathlen:0 $authority
chain critical "$authority\n1.2.3.4=critical,DER:05:00" $authority
chain no-signing $authority "$authority\nkeyUsage=critical,digitalSignature"
chain client-middle $authority "$authority\nextendedKeyUsage=clientAuth"
issue revoker db.test ca "subjectAltName=DNS:db.test\nkeyUsage=critical,cRLSign"
issue netscape db.test ca "subjectAltName=DNS:db.test\nnsCertType=client"

issue client certified ca
issue stranger certified other
openssl pkcs8 -topk8 -nocrypt -in client.key -outform DER -out client.pk8
openssl pkey -in client.key -aes128 -passout pass:sesame -out locked.key
chmod 600 client.pk8 locked.key

algorithm="ec -pkeyopt ec_paramgen_curve:P-521"
issue p521 db.test ca
algorithm=rsa:2048
issue rsa db.test ca
