fn main() -> std::io::Result<()> {
    println!("cargo:rerun-if-changed=../../../schema/orbit");
    let files = [
        "orbit/shared/connection.proto",
        "orbit/shared/health.proto",
        "orbit/transactions/transaction.proto",
        "orbit/consensus/consensus.proto",
    ];
    tonic_prost_build::configure().compile_protos(&files, &["../../../schema"])
}
