// Prints the exports of the TypeScript file in the argument, with their members and literal values, one per line.
const { getJSDocTags, ModifierFlags } = require("typescript/ast");
const { API, ModuleKind } = require("typescript/sync");

const index = process.argv[2];
const api = new API();
// In strict mode, a type that may be undefined has no members.
const program = api.createProgram([index], { module: ModuleKind.NodeNext, lib: ["lib.es2026.d.ts"], types: [], strict: false });
const { checker } = program.getProject();

const isPublic = (declaration) =>
  !declaration.getSourceFile().isDeclarationFile &&
  !(declaration.modifierFlags & ModifierFlags.NonPublicAccessibilityModifier) &&
  !getJSDocTags(declaration).some((tag) => tag.tagName.text === "internal");

for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(index)))) {
  console.log(exported.name);
  const type = checker.getDeclaredTypeOfSymbol(exported);
  for (const variant of type.isUnionType() ? type.getTypes() : [type]) {
    if (variant.isStringLiteralType()) console.log(`${exported.name}=${variant.value}`);
    for (const member of variant.getProperties()) {
      // The names of private fields start with #, and those of symbol keys with __@.
      if (/^[a-z]/i.test(member.name) && member.declarations.some((handle) => isPublic(handle.resolve()))) {
        console.log(`${exported.name}.${member.name}`);
      }
    }
  }
}
api.close();
